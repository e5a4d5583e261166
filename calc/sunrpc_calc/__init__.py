"""The calculator: the worked example of rpcgen_py, small but complete. Start with README.md."""
