"""Tests of the model of SWIM."""
