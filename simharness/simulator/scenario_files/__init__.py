"""TOML to `model.Scenario` and back: read, extend, validate, emit (§8)."""
