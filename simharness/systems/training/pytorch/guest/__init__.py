"""Code that runs inside a rank, beside the user's script, or in the process that starts the ranks.

It observes and reports, and judges nothing. Start with `probe.py`.
"""
