"""The test needs etcd and takes a minute, so pytest collects it only if you name its file."""

collect_ignore = ["test_membership.py"]
