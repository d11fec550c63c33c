"""Wait until services are ready."""


class ServiceNotReadyError(Exception):
    """A service has not become ready. The message has its output."""
