"""Shared parts of the HTML reports: the frame and style of a page without external files, and its figures."""
