"""Third-party software that must start unchanged."""
