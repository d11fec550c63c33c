"""The search for a failure: its loop, its judge and its result. Properties and service tests share it."""
