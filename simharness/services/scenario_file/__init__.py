"""The table `[test]` of a scenario file. Start with `reader.py`."""
