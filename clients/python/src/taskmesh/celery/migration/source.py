"""What a migration needs from the broker that it reads."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Generator
from dataclasses import dataclass
from typing import Any


@dataclass
class Offer:
    """A message that no worker can receive until the `with` block exits."""

    message: Any
    #: Called with `is_copied`, also if the block raises.
    settle: Callable[[bool], object]
    is_copied: bool = False

    def __enter__(self) -> Any:
        return self.message

    def __exit__(self, *_: object) -> None:
        self.settle(self.is_copied)


class Source(ABC):
    """
    :param removes: whether a message that has been copied leaves the source
    :param wants: selects the messages to offer
    """

    def __init__(self, channel: Any, removes: bool, wants: Callable[[Any], bool]) -> None:
        self._channel, self._removes, self._wants = channel, removes, wants

    @abstractmethod
    def open(self, queue: Any) -> int:
        """Prepares to read a kombu queue, and returns about how many messages it has."""

    @abstractmethod
    def offers(self, queue: str) -> Generator[Offer]:
        """The available messages that have not been offered before."""

    @abstractmethod
    def close(self) -> None:
        """Returns once the removals are durable, and the other messages are back in their queues."""

    @abstractmethod
    def remainder(self, queue: str) -> list[str]:
        """Describes the queue's remaining messages, each kind with its remedy."""

    def queues(self) -> set[str]:
        """The queues that any application has declared, if the broker can list them."""
        return set()
