"""An independent reference implementation, against which simulated training is checked.

It uses integer arithmetic and shares no code with the training system, so that a bug in that system
cannot also hide in the check.

- `problem` builds the samples and the initial parameters.
- `ieee` decodes recorded float64 vectors exactly.
- `gradients` sums the gradients of a batch, and bounds the rounding error of float64.
- `update` computes the optimiser step, and judges whether a recorded step is close enough to it.
"""
