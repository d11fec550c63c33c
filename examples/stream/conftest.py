"""The test is meant to fail, so pytest collects it only if you name its file."""

collect_ignore = ["test_stream.py"]
