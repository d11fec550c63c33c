"""Readers of the protocols that services speak. Each cuts the two byte streams of a TCP connection into requests and replies."""
