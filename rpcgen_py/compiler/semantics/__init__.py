"""From syntax trees to the resolved form (`ir`): names, constants and recursive types."""
