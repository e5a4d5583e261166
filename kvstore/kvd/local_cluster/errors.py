"""The errors of local clusters. Every `kvctl` command imports them, on all systems."""


class ClusterError(Exception):
    """The error for a failed operation on a local cluster. The message says what to do."""


class ClusterMismatchError(ClusterError):
    """The error for a directory that contains a cluster with other options, or other data."""
