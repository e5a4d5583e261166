"""The surroundings of the code under test: hosts, ports, users, credentials and other programs."""
