"""The `sim.test` decorator, which turns a function into a service test.

pytest collects the wrapper that the decorator returns, and calling that wrapper runs a search. The
original function is called only in the *test peer*, a simulated process that imports the test
module again. That peer has no use for the search code, so we import it lazily.
"""

# ruff: noqa: PT028  # `test` is not itself a pytest test

import inspect
from collections.abc import Callable
from functools import wraps
from typing import Any, NoReturn, overload

from hypothesis.strategies import SearchStrategy

from simharness.services.system.definitions import ServiceSystem, ServiceTest
from simharness.services.system.definitions import system as system_of
from simharness.support.errors import ArgumentError


@overload
def test(function: Callable[..., Any], /) -> Callable[..., None]: ...
@overload
def test(
    system: ServiceSystem = ..., /, **strategies: SearchStrategy[Any]
) -> Callable[[Callable[..., Any]], Callable[..., None]]: ...
def test(system: Any = None, /, **strategies: SearchStrategy[Any]) -> Callable[..., Any]:
    """Turn a function into a simulated test. Each example starts the services, if any, and calls it in the test peer.

    With services, the function gets a `World` first, and faults occur inside `world.faults()`. Without them it tests a library:
    stalls and pauses can hit it from its first line, and it gets a `World` only if its first parameter is named `world`.

    It takes keyword arguments and may be async. `@settings`, `@example`, `@seed`, `parametrize` and fixtures work as with
    `@given`. Each value must be plain data, such as an enum, a time or a dataclass.

    Args:
        system: The result of `sim.system`. Omit it to test a library.
        strategies: A strategy for each drawn argument. Arguments shrink together with the faults.

    Raises:
        InputError: If the function is not at the top level of its module, or does not take these arguments.

    Example:
        >>> from urllib.request import urlopen
        >>> web = sim.system(api=sim.service("python -m http.server 8000", ready=8000))
        >>> @sim.test(web, requests=st.integers(1, 3))
        ... def test_requests_succeed_despite_faults(world, requests):
        ...     with world.faults(sim.fault.Restart):
        ...         for _ in range(requests):
        ...             assert world.retry(urlopen, "http://api:8000").status == 200
        >>> from queue import Queue
        >>> @sim.test(items=st.integers(2, 5))
        ... def test_a_queue_loses_nothing(world, items):
        ...     queue = Queue()
        ...     world.concurrently(lambda item: queue.put(item), range(items))
        ...     assert queue.qsize() == items
    """
    if inspect.isfunction(system):  # `@sim.test` without parentheses
        return test(**strategies)(system)
    system = system_of() if system is None else system
    if not isinstance(system, ServiceSystem):
        raise ArgumentError("sim.test(system)", "must be the result of `sim.system(...)`")

    def decorate(function: Callable[..., Any]) -> Callable[..., None]:
        declared = ServiceTest(function=function, system=system, strategies=strategies)
        _check_signature(declared)
        pytest_parameters = [parameter for parameter in declared.parameters if parameter.name not in strategies]

        @wraps(function)
        def run(**pytest_arguments: Any) -> None:
            from simharness.services.search import run_test  # noqa: PLC0415  # not needed in the test peer

            __tracebackhide__ = True
            declared.take_decorators(run)
            run_test(declared, pytest_arguments)

        def searchable() -> Any:
            """Return the test without fixtures, for benchmarks and tests that run single examples."""
            from simharness.services.search import searchable_of  # noqa: PLC0415  # not needed in the test peer

            declared.take_decorators(run)
            return searchable_of(declared)

        run.__dict__.update(
            service_test=declared,  # the test peer finds the original function here
            service_wrapper=run,  # tells this wrapper from another that has copied its attributes
            searchable=searchable,
            __signature__=inspect.Signature(pytest_parameters),  # pytest looks up fixtures for these
        )
        return run

    return decorate


test.__test__ = False  # type: ignore[attr-defined]  # else pytest collects it after `from simharness import test`


def _check_signature(declared: ServiceTest) -> None:
    """Raise `ArgumentError` if the test peer could not call the function with its strategies."""
    function = declared.function
    parameters = list(inspect.signature(function).parameters.values())
    name = function.__qualname__

    def refuse(rule: str) -> NoReturn:
        raise ArgumentError(name, rule)

    if "." in name.rpartition("<locals>.")[2]:  # a method
        refuse("must be at the top level of its module, so that its peer can import it")
    if declared.takes_world and (not parameters or parameters[0].name in declared.strategies):
        refuse("must take the world as its first argument")
    if hasattr(function, "hypothesis"):
        refuse("draws its own arguments: give the strategies to `sim.test`, and remove `@given`")
    for argument, strategy in declared.strategies.items():
        if all(parameter.name != argument for parameter in parameters):
            refuse(f"has no parameter {argument}")
        if not isinstance(strategy, SearchStrategy):
            refuse(f"needs a strategy for {argument}, such as `st.just(...)`")
