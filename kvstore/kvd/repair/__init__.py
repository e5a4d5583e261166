"""Disaster recovery: new clusters from a saved snapshot, or from the data of stopped nodes."""
