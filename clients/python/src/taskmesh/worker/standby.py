"""Keeps connecting to the nodes that have timed out, while the worker tries others.

After an outage, the worker can then use whichever node returns first, and a link whose handshakes
outlast the worker's timeouts still connects.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from ..transport.channel import Channel

RETRY_SECONDS = 0.25


class StandbyChannels:
    """:param on_connected: called when a channel can be taken"""

    def __init__(self, on_connected: Callable[[], None]) -> None:
        self._on_connected = on_connected
        self._channels: dict[str, tuple[Channel, asyncio.Task[None]]] = {}

    @property
    def connected_address(self) -> str | None:
        channels = self._channels.items()
        return next((address for address, (channel, _) in channels if channel.is_open), None)

    def add(self, address: str, channel: Channel) -> None:
        """Has no effect if another channel is connecting to the address."""
        if address not in self._channels or self._channels[address][1].done():
            self._channels[address] = channel, asyncio.create_task(self._connect(channel))

    def take_if_connected(self, address: str) -> Channel | None:
        if address != self.connected_address:
            return None
        return self._channels.pop(address)[0]

    def close(self) -> None:
        for channel, connecting in self._channels.values():
            connecting.cancel()
            channel.close()
        self._channels.clear()

    async def _connect(self, channel: Channel) -> None:
        while (attempt := channel.connect()) is not None:
            if await attempt:
                break
            await asyncio.sleep(RETRY_SECONDS)
        self._on_connected()
