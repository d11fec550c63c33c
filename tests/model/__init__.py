"""Tests of `simharness.model`."""
