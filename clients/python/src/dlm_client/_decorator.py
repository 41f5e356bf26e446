"""Decorates functions so that each call holds a lock. No part of such a function may run outside the lock."""

import functools
import inspect
import re
import string
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from types import GeneratorType
from typing import Any, ParamSpec, TypeVar

from ._errors import InvalidError
from ._outcome import Outcome, record

P = ParamSpec("P")
T = TypeVar("T")


def hold_during(
    function: Callable[P, T], template: str, lock: Callable[[str], AbstractContextManager[object]]
) -> Callable[P, T]:
    if inspect.iscoroutinefunction(function):
        raise TypeError(f"{_name(function)} is a coroutine function; use AsyncClient.locked")
    key = _key_function(function, template)

    @functools.wraps(function)
    def call(*args: P.args, **kwargs: P.kwargs) -> T:
        with lock(key(*args, **kwargs)):
            return _finished(function, function(*args, **kwargs))

    return call


def hold_during_async(
    function: Callable[P, Awaitable[T]], template: str, lock: Callable[[str], AbstractAsyncContextManager[object]]
) -> Callable[P, Coroutine[Any, Any, T]]:
    key = _key_function(function, template)
    if not (inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(inspect.unwrap(function))):
        raise TypeError(f"{_name(function)} is no coroutine function; use Client.locked")

    @functools.wraps(function)
    async def call(*args: P.args, **kwargs: P.kwargs) -> T:
        async with lock(key(*args, **kwargs)):
            return _finished(function, await function(*args, **kwargs))

    return call


def _key_function(function: Callable[P, object], template: str) -> Callable[P, str]:
    """Return a function that fills the template with the arguments of a call."""
    # A context manager that is made from a generator wraps it.
    for layer in function, inspect.unwrap(function):
        if inspect.isgeneratorfunction(layer) or inspect.isasyncgenfunction(layer):
            raise TypeError(f"{_name(function)} is a generator, which runs after the call; take the lock inside it")
    signature = inspect.signature(function)
    for field in _fields(template):
        if field not in signature.parameters:
            raise InvalidError(f"key has the field {{{field}}}, which is no parameter of {_name(function)}")

    def key(*args: P.args, **kwargs: P.kwargs) -> str:
        try:
            bound = signature.bind(*args, **kwargs)
            bound.apply_defaults()
            return _KeyFormatter().vformat(template, (), bound.arguments)
        except Exception as error:
            record(error, Outcome.NOT_RUN)
            raise

    return key


def _fields(template: str) -> list[str]:
    try:
        parts = list(string.Formatter().parse(template))
    except ValueError as error:
        raise InvalidError(f"key is no valid format string: {error}; write {{{{ and }}}} for braces") from None
    return [re.split(r"[.\[]", field)[0] for _, field, _, _ in parts if field is not None]


class _KeyFormatter(string.Formatter):
    def format_field(self, value: object, format_spec: str) -> str:
        """Refuse an object that is shown with its address. Each process would lock another key for it."""
        text = format(value, format_spec)
        if not isinstance(value, str) and re.search(" at 0x[0-9a-fA-F]+>", text):
            raise InvalidError(f"key would contain {text}, which differs between processes; name an attribute of it")
        return text


def _finished(function: object, result: T) -> T:
    """Refuse a result whose work is still to be done. A wrapper can hide that a function returns one."""
    if not (inspect.isawaitable(result) or isinstance(result, GeneratorType | AsyncIterator)):
        return result
    if isinstance(result, Coroutine | GeneratorType):
        result.close()
    raise TypeError(f"{_name(function)} returned a {type(result).__name__}, which would run without the lock")


def _name(function: object) -> str:
    return getattr(function, "__qualname__", repr(function))
