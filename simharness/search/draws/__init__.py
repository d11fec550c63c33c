"""Drawing values with Hypothesis: strategies for numbers, and draws outside its loop."""
