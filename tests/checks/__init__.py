"""Tests of `simharness.checks`."""
