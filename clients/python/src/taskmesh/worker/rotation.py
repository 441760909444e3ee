"""The order in which a worker tries addresses.

The addresses that the nodes advertise may be firewalled. Each round therefore tries every address
that has worked, and only one that has not.
"""

from collections.abc import Sequence


class Rotation:
    def __init__(self) -> None:
        #: Addresses that have worked, the most recent last.
        self._reached: list[str] = []
        #: The rest of this round.
        self._round: list[str] = []
        #: The other addresses that have been tried.
        self._tried: set[str] = set()

    def reached(self, address: str) -> None:
        """A connection was made. If it fails, the address is the last of the next round."""
        self._reached = [*(other for other in self._reached if other != address), address]
        self._round = []

    def is_unverified(self, address: str) -> bool:
        """Whether the address has never worked, although another one has."""
        return bool(self._reached) and address not in self._reached

    def next(self, known: Sequence[str]) -> str:
        if not self._round:
            self._reached = [address for address in self._reached if address in known]
            others = [address for address in known if address not in self._reached]
            if self._tried.issuperset(others):
                self._tried.clear()
            untried = [address for address in others if address not in self._tried]
            self._round = [*self._reached[:-1], *untried[:1], *self._reached[-1:]]
        address = self._round.pop(0)
        if address not in self._reached:
            self._tried.add(address)
        return address
