"""Prints the public API of dlm_client, one fact per line. `make compat` requires each line of a release to remain.

A new name or optional parameter only adds lines. Anything else that a caller can notice changes one.
"""

import enum
import inspect
import re
import typing

import dlm_client

PROTOCOLS = {"__init__", "__enter__", "__exit__", "__aenter__", "__aexit__"}


def text(annotation):
    """Leave out the names of private modules, which can change."""
    return re.sub(r"dlm_client\._\w+\.", "", inspect.formatannotation(annotation))


def is_own(value):
    return getattr(value, "__module__", "").startswith("dlm_client.")


def describe_function(name, function):
    signature = inspect.signature(function)
    parameters = list(signature.parameters.values())
    yield f"{name} requires {[p.name for p in parameters if p.default is p.empty]}"
    for i, p in enumerate(parameters):
        if p.kind is not p.KEYWORD_ONLY:
            yield f"{name} takes {p.name} at position {i}"
        yield f"{name} takes {p.name}: {text(p.annotation)} = {text(p.default)}"
    yield f"{name} returns {text(signature.return_annotation)}, awaited: {inspect.iscoroutinefunction(function)}"


def describe_members(name, cls):
    for member, value in inspect.getmembers(cls):
        if member.startswith("_") and member not in PROTOCOLS:
            continue
        if isinstance(value, property):
            yield f"{name}.{member}: {text(inspect.signature(value.fget).return_annotation)}"
        elif inspect.isfunction(value) and is_own(value) and "_runner." not in str(inspect.signature(value)):
            yield from describe_function(f"{name}.{member}", value)  # a lock's constructor is internal


def describe_class(name, cls):
    for base in cls.__mro__:
        if not is_own(base) or base.__name__ in dlm_client.__all__:
            yield f"{name} is a {base.__name__}"
    yield from describe_members(name, cls)
    for field, annotation in typing.get_type_hints(cls).items():
        if not field.startswith("_"):
            yield f"{name}.{field}: {text(annotation)}"
    if issubclass(cls, enum.Enum):
        yield from (f"{name}.{member.name} = {member.value!r}" for member in cls)
    if issubclass(cls, Exception):
        yield from (f"{name} has {attribute}" for attribute in vars(cls("message")))


for exported in dlm_client.__all__:
    value = getattr(dlm_client, exported)
    describe = describe_class if inspect.isclass(value) else describe_function
    print(*describe(exported, value), sep="\n")
