"""Headless Chromium, driven by its DevTools protocol."""

import asyncio
import base64
import json
import shutil
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Self

import aiohttp
import pytest

PROGRAM = shutil.which("chromium")
FLAGS = (
    *("--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking"),
    *("--disable-component-update", "--disable-sync", "--no-sandbox", "--remote-debugging-port=0"),
    "--disable-lcd-text",
)
KEY_CODES = {"Tab": 9, "Enter": 13, "Escape": 27, " ": 32}


class Browser:
    """One page of a browser with the new profile ``profile``. Use it with ``async with``."""

    def __init__(self, profile: Path) -> None:
        self._profile = profile
        self._argv = [PROGRAM or "", *FLAGS, f"--user-data-dir={profile}", "about:blank"]
        self._responses: dict[int, asyncio.Future[Any]] = {}
        self._calls = 0
        self.problems: list[str] = []
        """Script errors, and violations of the page's content security policy."""

    async def __aenter__(self) -> Self:
        output = asyncio.subprocess.DEVNULL
        self._process = await asyncio.create_subprocess_exec(*self._argv, stdout=output, stderr=output)
        file = self._profile / "DevToolsActivePort"
        async with asyncio.timeout(60):
            while not file.exists() or len(file.read_text().split()) < 2:  # noqa: ASYNC110 - another process writes it
                await asyncio.sleep(0.05)
        self._http = aiohttp.ClientSession()
        async with self._http.get(f"http://127.0.0.1:{file.read_text().split()[0]}/json") as response:
            [self._page] = [target for target in await response.json() if target["type"] == "page"]
        self._socket = await self._http.ws_connect(self._page["webSocketDebuggerUrl"], max_msg_size=0)
        self._reader = asyncio.create_task(self._read())
        for domain in ("Page", "Runtime", "Log"):
            await self.call(f"{domain}.enable")
        return self

    async def __aexit__(self, *_: object) -> None:
        self._reader.cancel()
        # After SIGTERM, Chromium would leave the directory of its socket in /tmp.
        with suppress(ConnectionError, TimeoutError):  # the page may have crashed
            await self._socket.send_json({"id": 0, "method": "Browser.close"})
            await asyncio.wait_for(self._process.wait(), 30)
        if self._process.returncode is None:
            self._process.terminate()
            await self._process.wait()
        await self._socket.close()
        await self._http.close()

    async def _read(self) -> None:
        async for message in self._socket:
            document = json.loads(message.data)
            if "id" in document:
                self._responses.pop(document["id"]).set_result(document)
            elif document["method"] == "Runtime.exceptionThrown" or _is_error(document):
                self.problems.append(json.dumps(document["params"]))

    async def call(self, method: str, **parameters: Any) -> Any:
        """Call a method of the protocol."""
        self._calls += 1
        future = self._responses[self._calls] = asyncio.get_running_loop().create_future()
        await self._socket.send_json({"id": self._calls, "method": method, "params": parameters})
        response = await future
        assert "error" not in response, response
        return response["result"]

    async def run(self, script: str) -> Any:
        """Evaluate a JavaScript expression and return its value."""
        response = await self.call("Runtime.evaluate", expression=script, returnByValue=True, awaitPromise=True)
        assert "exceptionDetails" not in response, response
        return response["result"].get("value")

    async def sees(self, text: str, selector: str = "body", timeout_s: float = 60) -> None:
        """Wait until the element contains ``text``."""
        script = f"document.querySelector({json.dumps(selector)})?.innerText ?? ''"
        seen = ""
        try:
            async with asyncio.timeout(timeout_s):
                while text not in (seen := await self.run(script)):  # noqa: ASYNC110
                    await asyncio.sleep(0.1)
        except TimeoutError:
            pytest.fail(f"{text!r} is not in {selector}: {seen}\n{self.problems}")

    async def sign_in(self, new_link: Callable[[], str]) -> None:
        """Open the web UI. Chromium aborts loading if a network interface appears meanwhile, so retry in that case."""
        for _ in range(50):
            await self.call("Page.navigate", url="about:blank")
            earlier = len(self.problems)
            await self.call("Page.navigate", url=new_link())
            for _ in range(600):
                if await self.run("document.getElementById('sign-out')?.title"):
                    return
                if any("ERR_NETWORK_CHANGED" in problem for problem in self.problems[earlier:]):
                    break
                await asyncio.sleep(0.1)
        pytest.fail(f"the web UI does not sign in: {self.problems}")

    async def press(self, *keys: str) -> None:
        """Press keys, given by their names or characters."""
        for key in keys:
            text = {"Enter": "\r"}.get(key, key if len(key) == 1 else "")
            parameters = {"key": key, "windowsVirtualKeyCode": KEY_CODES.get(key, 0)}
            await self.call("Input.dispatchKeyEvent", type="keyDown", text=text, **parameters)
            await self.call("Input.dispatchKeyEvent", type="keyUp", **parameters)

    async def choose(self, text: str, key: str = "Enter") -> None:
        """Press Tab until the element with this text or label has the focus, and then ``key``."""
        script = "(e => e.ariaLabel ?? e.labels?.[0]?.innerText ?? e.innerText)(document.activeElement).trim()"
        visited = []
        for _ in range(200):
            visited.append(await self.run(f"document.activeElement !== document.body && {script}"))
            if visited[-1] == text:
                return await self.press(key)
            await self.press("Tab")
        pytest.fail(f"the keyboard does not reach {text!r}, only {[*dict.fromkeys(visited)]}")

    async def tab(self, address: str) -> str:
        """Open another tab as a middle click does, and return who is signed in there."""
        target = (await self.call("Target.createTarget", url=address, background=True))["targetId"]
        url = self._page["webSocketDebuggerUrl"].rpartition("/")[0] + f"/{target}"
        script = {"expression": "document.getElementById('sign-out')?.title ?? ''", "returnByValue": True}
        async with asyncio.timeout(60), self._http.ws_connect(url) as socket:
            while True:
                await socket.send_json({"id": 1, "method": "Runtime.evaluate", "params": script})
                if title := (await socket.receive_json()).get("result", {}).get("result", {}).get("value"):
                    await self.call("Target.closeTarget", targetId=target)
                    return str(title)
                await asyncio.sleep(0.1)

    async def screenshot(self, path: Path, width: int = 1440, height: int = 900, is_dark: bool = False) -> None:
        """Save a screenshot of a window of this size."""
        await self.call(
            "Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=False
        )
        scheme = {"name": "prefers-color-scheme", "value": "dark" if is_dark else "light"}
        await self.call("Emulation.setEmulatedMedia", features=[scheme])
        await asyncio.sleep(1)  # for the transitions
        path.write_bytes(base64.b64decode((await self.call("Page.captureScreenshot"))["data"]))


def _is_error(event: dict[str, Any]) -> bool:
    return event["method"] == "Log.entryAdded" and event["params"]["entry"]["level"] == "error"
