"""The properties of a user's PyTorch job. `jobs/` has scripts as users write them."""
