"""The table of outage errors, checked against real clients and servers."""
