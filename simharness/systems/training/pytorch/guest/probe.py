"""Observe an unchanged training script through hooks in torch, and report a `Step` for each optimizer step.

The probe draws no random numbers from the script's generators and changes none of its tensors,
except in a *frozen* run. There it undoes each update and switches dropout off, so that two runs with
different numbers of ranks compute each gradient from the same weights. Otherwise an optimizer such
as Adam would amplify their rounding errors from step to step.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

import torch
from torch.optim import optimizer as optimizers

from simharness.systems.training.pytorch.guest.batches import BatchTracker, number_of
from simharness.systems.training.pytorch.guest.digests import (
    digest,
    random_states,
    sketch,
    tensors_in,
    unordered_digest,
    untracked,
    whole,
)
from simharness.systems.training.pytorch.guest.saved_tensors import watch_saves
from simharness.systems.training.pytorch.records import Observation, Step

_DROPOUTS: Final = ("dropout", "dropout1d", "dropout2d", "dropout3d", "alpha_dropout", "feature_alpha_dropout")
_NOISE_SCALE: Final = 0.1
_NOT_SETTINGS: Final = ("params", "param_names", "lr")
"""The entries of a parameter group that are not part of `Step.optimizer_settings`."""


class Probe:
    """Collects what happens between two steps. Call `install` once, before the script starts.

    Args:
        report: Receives the records.
        before_step: Called before each step. The runner may kill the process there.
        is_frozen: See the docstring of the module.
    """

    def __init__(
        self, report: Callable[[Observation], None], before_step: Callable[[], None], *, is_frozen: bool
    ) -> None:
        self._report = report
        self._before_step = before_step
        self._is_frozen = is_frozen
        self._tracker = BatchTracker(report, self._note_random_states, self._around_backward)
        self._optimizers: list[Any] = []
        self._unzeroed: set[int] = set()
        """The optimizers whose gradient has not been seen zeroed since their last step."""
        self._least_epsilon = 0.0
        self._is_in_model = False
        self._open_step: _OpenStep | None = None

        # Since the previous step:
        self._random_states: dict[str, str] | None = None
        """The states at its end. None until the script loads its first batch or calls its model."""
        self._models: list[Any] = []
        self._inputs: list[str] = []
        self._input_shapes: set[tuple[int, ...]] = set()
        self._has_run_backward = False
        self._has_overflowed = False
        self._with_gradient: list[Any] = []
        """The parameters of the models, if the latest backward pass has left a gradient in them."""

    def install(self) -> None:
        """Hook into torch."""
        optimizers.register_optimizer_step_pre_hook(self._begin_step)
        optimizers.register_optimizer_step_post_hook(self._end_step)
        # The global forward hook of torch would not see keyword arguments.
        torch.nn.Module.__call__ = self._watching_calls(torch.nn.Module.__call__)
        ddp = torch.nn.parallel.DistributedDataParallel
        ddp.register_comm_hook = self._watching_comm_hooks(ddp.register_comm_hook)
        if hasattr(torch.compiler, "set_stance"):  # compiled code would bypass the hooks
            torch.compiler.set_stance("force_eager")
        if self._is_frozen:
            _switch_dropout_off()
        watch_saves(self._report, self._stepped_parameters)
        self._tracker.install()

    def _stepped_parameters(self) -> list[torch.Tensor]:
        return [parameter for optimizer in self._optimizers for parameter in _parameters_of(optimizer)]

    def _note_random_states(self) -> None:
        if self._random_states is None:
            self._random_states = random_states()

    def _watching_calls(self, call_module: Callable[..., Any]) -> Callable[..., Any]:
        def call(module: Any, /, *args: Any, **kwargs: Any) -> Any:
            if self._is_in_model or not _is_training(module):
                return call_module(module, *args, **kwargs)
            self._note_random_states()
            self._note_call(module, tensors_in((args, list(kwargs.values()))))
            self._is_in_model = True
            try:
                return call_module(module, *args, **kwargs)
            finally:
                self._is_in_model = False

        return call

    @untracked
    def _note_call(self, model: Any, tensors: Sequence[torch.Tensor]) -> None:
        number_of(model, self._models)
        if tensors and tensors[0].dim() and tensors[0].grad_fn is None and not tensors[0].is_nested:
            rows = whole(tensors[0])
            self._inputs += map(digest, rows)
            self._input_shapes.add(tuple(rows.shape[1:]))

    def _watching_comm_hooks(self, register: Callable[..., None]) -> Callable[..., None]:
        def register_and_note(*args: Any, **kwargs: Any) -> None:
            self._least_epsilon = torch.finfo(torch.bfloat16).eps  # such a hook may compress the gradient
            register(*args, **kwargs)

        return register_and_note

    @contextmanager
    def _around_backward(self) -> Iterator[None]:
        self._notice_zeroing()
        self._has_run_backward = True
        yield
        parameters = [parameter for model in self._models for parameter in model.parameters()]
        self._with_gradient = parameters if _has_gradient(parameters) else []
        self._has_overflowed |= not all(gradient.isfinite().all() for gradient in _local_gradients(parameters))

    def _notice_zeroing(self) -> None:
        """Look at the gradients themselves, because a script need not call `zero_grad` to drop them."""
        if self._with_gradient and not _has_gradient(self._with_gradient):
            self._tracker.counted.clear()
        self._unzeroed = {
            number for number in self._unzeroed if _has_gradient(_parameters_of(self._optimizers[number]))
        }

    def _begin_step(self, optimizer: Any, args: Sequence[Any], kwargs: dict[str, Any]) -> None:
        if self._open_step is not None:
            self._open_step.begin_inner_step(optimizer)
            return
        has_closure = any(map(callable, (*args[1:], *kwargs.values())))
        # `torch.distributed.checkpoint` creates the state of an optimizer with a step that has no gradient.
        if has_closure or self._models or _has_gradient(_parameters_of(optimizer)):
            self._before_step()
            self._notice_zeroing()
            self._open_step = _OpenStep(optimizer, has_closure=has_closure)

    @untracked
    def _end_step(self, optimizer: Any, _args: object, _kwargs: object) -> None:
        step = self._open_step
        if step is None:
            return
        if step.inner_steps:
            step.inner_steps -= 1
            return
        self._open_step = None
        number = number_of(optimizer, self._optimizers)
        gradients = step.gradients()
        states = random_states()
        states_before = self._random_states or states
        drawn = {name: state for name, state in states.items() if state != states_before[name]}
        if self._tracker.own_generators:
            drawn["torch.Generator"] = digest([generator.get_state() for generator in self._tracker.own_generators])
        self._report(
            Step(
                optimizer=number,
                weights_before=unordered_digest(step.weights),
                weights_after=unordered_digest(step.parameters),
                buffers=unordered_digest(buffer for model in self._models for buffer in _persistent_buffers(model)),
                optimizer_state=step.optimizer_state,
                optimizer_settings=step.optimizer_settings,
                learning_rates=step.learning_rates,
                random_state=drawn,
                gradient=unordered_digest(gradients),
                gradient_sketch=sketch(gradients),
                epsilon=max(self._tracker.epsilon, self._least_epsilon),
                batches=self._tracker.counted_batches(),
                inputs=tuple(self._inputs),
                input_shapes=tuple(sorted(self._input_shapes)),
                has_batch_norm=self._tracker.has_batch_norm,
                keeps_gradient=self._has_run_backward and number in self._unzeroed,
                has_overflowed=self._has_overflowed,
            )
        )
        if self._is_frozen:
            step.undo()
        self._random_states = states
        self._models = []
        self._inputs = []
        self._input_shapes = set()
        self._has_run_backward = False
        self._has_overflowed = False
        self._with_gradient = []
        self._unzeroed.add(number)
        self._tracker.begin_step()


class _OpenStep:
    """What an optimizer holds when its step begins."""

    @untracked
    def __init__(self, optimizer: Any, *, has_closure: bool) -> None:
        self.inner_steps = 0
        """The calls of `step` that are in progress inside this one, as when an optimizer wraps another."""
        self.parameters = _parameters_of(optimizer)
        self.weights = [parameter.detach().clone() for parameter in self.parameters]
        groups = optimizer.param_groups
        self.learning_rates = tuple(float(group.get("lr") or 0) for group in groups)
        settings = [{name: value for name, value in group.items() if name not in _NOT_SETTINGS} for group in groups]
        self.optimizer_settings = digest(settings)
        self.optimizer_state = _state_of(optimizer)
        self._inner_state: set[str] = set()
        # Lightning computes the gradient in the closure. Without one, the step may overwrite it.
        self._gradients = None if has_closure else self._copy_gradients()

    @untracked
    def begin_inner_step(self, inner: Any) -> None:
        """Take the state from the optimizers that do the work. That of a wrapper such as ZeRO's means nothing."""
        self.inner_steps += 1
        self._inner_state.update(_state_of(inner))
        self.optimizer_state = tuple(sorted(self._inner_state))

    def gradients(self) -> list[torch.Tensor]:
        """Return the gradients that the step has used. Call this after the step."""
        return self._copy_gradients() if self._gradients is None else self._gradients

    def _copy_gradients(self) -> list[torch.Tensor]:
        return [whole(parameter.grad).clone() for parameter in self.parameters if parameter.grad is not None]

    def undo(self) -> None:
        """Restore the weights. Those that were all zero get fixed noise, or the layers before them would never have a gradient."""
        for parameter, weight in zip(self.parameters, self.weights, strict=True):
            parameter.data.copy_(weight if whole(weight).any() else _noise_like(weight))


def _noise_like(weight: Any) -> Any:
    noise = _NOISE_SCALE * torch.randn(weight.shape, generator=torch.Generator().manual_seed(0))
    if hasattr(weight, "device_mesh"):
        return torch.distributed.tensor.distribute_tensor(noise, weight.device_mesh, weight.placements)
    return noise


def _state_of(optimizer: Any) -> tuple[str, ...]:
    states = [(parameter, optimizer.state.get(parameter)) for parameter in _parameters_of(optimizer)]
    return tuple(sorted(digest([parameter, state]) for parameter, state in states if state))


def _parameters_of(optimizer: Any) -> list[torch.Tensor]:
    return [parameter for group in optimizer.param_groups for parameter in group["params"]]


def _is_training(module: Any) -> bool:
    return torch.is_grad_enabled() and any(parameter.requires_grad for parameter in module.parameters())


@untracked
def _local_gradients(parameters: Sequence[Any]) -> list[torch.Tensor]:
    """Return only this rank's shards, because the ranks need not all get here."""
    gradients = [parameter.grad for parameter in parameters if parameter.grad is not None]
    return [whole(gradient.to_local() if hasattr(gradient, "to_local") else gradient) for gradient in gradients]


@untracked
def _has_gradient(parameters: Sequence[Any]) -> bool:
    return any(gradient.any() for gradient in _local_gradients(parameters))


def _persistent_buffers(model: Any) -> list[torch.Tensor]:
    return [
        buffer
        for module in model.modules()
        for name, buffer in module.named_buffers(recurse=False)
        if name not in module._non_persistent_buffers_set
    ]


def _no_dropout(input: torch.Tensor, p: float = 0.5, training: bool = True, inplace: bool = False) -> torch.Tensor:  # noqa: ARG001, FBT002  # TorchScript needs the whole signature
    return input


def _switch_dropout_off() -> None:
    functional = torch.nn.functional
    attention = functional.scaled_dot_product_attention

    def attention_without_dropout(
        query: Any, key: Any, value: Any, attn_mask: Any = None, dropout_p: float = 0, *args: Any, **kwargs: Any
    ) -> Any:
        del dropout_p
        return attention(query, key, value, attn_mask, 0.0, *args, **kwargs)

    for name in _DROPOUTS:
        setattr(functional, name, _no_dropout)
    functional.scaled_dot_product_attention = attention_without_dropout
