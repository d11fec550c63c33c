"""Calls a function as the runtime `program` calls its entry."""

import asyncio
import inspect


def call(function):
    asyncio.run(function()) if inspect.iscoroutinefunction(function) else function()
