"""`simharness doctor`, which checks that a machine can run service tests."""
