"""Stands for a test runner and its plugins, which call the code under test."""

import asyncio
from collections.abc import Callable, Coroutine


def call(function: Callable[[], object]) -> None:
    """Call a function, between calls of its own."""
    for _ in range(3):
        len(str(function))
        function()


def run_in_loop(coroutine: Coroutine) -> None:
    """Run a coroutine, beside waits of its own."""

    async def wrapper() -> None:
        await asyncio.sleep(0.001)
        await coroutine
        await asyncio.sleep(0.001)

    asyncio.run(wrapper())
