"""The data that scenario files and bundles store about real processes and service tests.

The code that produces this data is in the packages `processes` and `services`. The types are here
because the simulator reads and writes the files. Start with `service_test.py`.
"""
