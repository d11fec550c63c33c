"""Compute the loss curves of the training report from the weights that a run recorded.

The loss is only displayed and never decides a verdict, so ordinary floats are good enough here.
The models are the same as in `reference.gradients`.
"""

from math import isfinite
from sys import float_info

import numpy as np
from numpy.typing import NDArray

from simharness.systems.training.reference.problem import FEATURE_BITS, TARGET_BITS, TrainingProblem


class Losses:
    """Evaluates a model's mean loss over all samples of a training problem."""

    def __init__(self, problem: TrainingProblem) -> None:
        self._problem = problem
        self._features = np.array(problem.rows, dtype=np.float64) / float(1 << FEATURE_BITS)
        self._targets = np.array(problem.targets, dtype=np.float64) / float(1 << TARGET_BITS)

    def at(self, weights: bytes) -> float:
        """Return the loss for a parameter vector of little-endian float64 bytes.

        A job that diverged gets the largest finite float, because JSON has no infinity or NaN.
        """
        with np.errstate(over="ignore", invalid="ignore"):
            loss = self._loss(np.frombuffer(weights, "<f8"))
        return loss if isfinite(loss) else float_info.max

    def _loss(self, parameters: NDArray[np.float64]) -> float:
        predictions = (
            self._predict_mlp(parameters) if self._problem.model == "mlp" else self._predict_linear(parameters)
        )
        if self._problem.model == "sqhinge":
            errors = np.maximum(0.0, 1.0 - self._targets * predictions)
        else:
            errors = predictions - self._targets
        return float(np.mean(0.5 * errors**2))

    def _predict_linear(self, parameters: NDArray[np.float64]) -> NDArray[np.float64]:
        weights = parameters[: self._problem.features]
        bias = parameters[self._problem.features]
        predictions: NDArray[np.float64] = (self._features * weights).sum(axis=1) + bias
        return predictions

    def _predict_mlp(self, parameters: NDArray[np.float64]) -> NDArray[np.float64]:
        units = self._problem.hidden
        biases_start = units * self._problem.features
        output_start = biases_start + units
        hidden_weights = parameters[:biases_start].reshape(units, self._problem.features)
        hidden_biases = parameters[biases_start:output_start]
        output_weights = parameters[output_start : output_start + units]
        output_bias = parameters[output_start + units]

        # The product has the axes (sample, unit, feature).
        unit_inputs = (self._features[:, None, :] * hidden_weights).sum(axis=2) + hidden_biases
        activations = unit_inputs / (1.0 + np.abs(unit_inputs))  # softsign
        predictions: NDArray[np.float64] = (activations * output_weights).sum(axis=1) + output_bias
        return predictions
