"""The steps of a flow, settings, members, validation and errors, which all other layers use."""
