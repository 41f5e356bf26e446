"""Records on an exception whether the block that it has left was run."""

from enum import StrEnum

from ._errors import InvalidError, LostError

_MARK = "_dlm_outcome"


class Outcome(StrEnum):
    """What became of a lock's block, or of a decorated function."""

    NOT_RUN = "not run"
    """It did not start, so a retry repeats no work."""
    RAN = "ran"
    """It ran under the lock. It may have failed."""
    RAN_UNPROTECTED = "ran unprotected"
    """It ran, but the lock was lost, so another holder may have run too."""


def outcome_of(error: BaseException | None) -> Outcome:
    """Return whether the block ran, given the exception of its `with` statement or decorated function.

    If blocks are nested, the result describes the outermost one that the exception has left. An exception that was
    raised `from` such a one has the same outcome, and a group has the last of its members' in the order of `Outcome`.
    None and unrelated exceptions give RAN, because they do not show that a retry is safe.
    """
    seen = set[int]()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        if mark := vars(error).get(_MARK):
            return Outcome(mark)
        if isinstance(error, BaseExceptionGroup):
            return max(map(outcome_of, error.exceptions), key=list(Outcome).index)
        if isinstance(error, InvalidError):  # arguments are checked before there is a block
            return Outcome.NOT_RUN
        if isinstance(error, LostError):  # from a lock without a block
            return Outcome.RAN_UNPROTECTED
        error = error.__cause__
    return Outcome.RAN


def record(error: BaseException, outcome: Outcome) -> None:
    """Mark the exception, replacing the mark of a nested block."""
    # The class may forbid new attributes, and a plain str can be unpickled without this package.
    vars(error)[_MARK] = outcome.value
    if isinstance(error, BaseExceptionGroup):  # `except*` makes new groups from the members
        for member in error.exceptions:
            record(member, outcome)
