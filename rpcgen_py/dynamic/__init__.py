"""Types and procedures of `.x` files that are loaded at run time, without generated code.

`names` finds types and procedures by name, and formats them as text. `json_values` converts values
to JSON and back, without loss (docs/rpc/json.md), and `dicts` does so for generated classes.
`procedures` creates procedures that any client connection can call. `loading` has `load`.
"""
