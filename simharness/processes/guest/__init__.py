"""Watches Python code in both runtimes: its errors, stalls, deadlocks and events. This code runs in the process of a peer."""
