"""The kind `program`: its host, and stand-ins for the C modules that wait, read the time or use the network."""
