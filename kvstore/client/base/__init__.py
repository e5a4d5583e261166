"""What the other layers share: the steps of a flow, settings, members, validation and errors."""
