"""A headless browser: Chromium, or Firefox if ``KNARR_TEST_BROWSER=firefox`` is set."""

import asyncio
import base64
import json
import os
import re
import shutil
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Self

import aiohttp
import pytest

from support.waiting import until_async

IS_FIREFOX = os.environ.get("KNARR_TEST_BROWSER") == "firefox"
NAMES = ("firefox-esr", "firefox") if IS_FIREFOX else ("chromium-headless-shell", "chromium")
"""The headless shell is Chromium without its user interface, and needs half as much CPU time."""
PROGRAM = next(filter(None, map(shutil.which, NAMES)), None)
FLAGS = (
    *("--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking"),
    *("--disable-component-update", "--disable-sync", "--no-sandbox", "--remote-debugging-port=0"),
    "--disable-lcd-text",
)
KEY_CODES = {"Tab": 9, "Enter": 13, "Escape": 27, " ": 32}
WEBDRIVER_KEYS = {"Tab": "\ue004", "Enter": "\ue006", "Escape": "\ue00c"}
FAILED_SOCKET = re.compile("(Firefox can.t establish a connection to the server at|The connection to) ws://")
WRAP_FOCUS = """if (!document.getElementById("last-stop")) {
  const stop = (more) => Object.assign(document.createElement("i"), { tabIndex: 0, style: "position: fixed" }, more);
  const first = stop();
  document.body.prepend(first);
  document.body.append(stop({ id: "last-stop", onfocus: () => first.focus() }));
}"""
"""Lets Tab move from the page's end to its start. In Firefox, the focus would leave the page and never return."""
USER = "document.getElementById('sign-out')?.title ?? ''"


class Page:
    """One page of a browser with the new profile ``profile``. Use it with ``async with``.

    A subclass implements the methods that depend on the browser's protocol.
    """

    CLOSE: str
    """The protocol's method that ends the browser."""

    def __init__(self, profile: Path) -> None:
        self._profile = profile
        self._responses: dict[int, asyncio.Future[Any]] = {}
        self._calls = 0
        self.problems: list[str] = []
        """Script errors, and violations of the page's content security policy."""

    async def _launch(self, *arguments: str, port_file: str, is_written: Callable[[str], bool]) -> str:
        """Start the browser, and return the text of the file in which it announces its port."""
        output = asyncio.subprocess.DEVNULL
        self._process = await asyncio.create_subprocess_exec(PROGRAM or "", *arguments, stdout=output, stderr=output)
        file = self._profile / port_file
        await until_async(lambda: file.exists() and is_written(file.read_text()), "the browser's port")
        self._http = aiohttp.ClientSession()
        return file.read_text()

    async def _connect(self, url: str) -> None:
        self._socket = await self._http.ws_connect(url, max_msg_size=0)
        self._reader = asyncio.create_task(self._read())

    async def __aexit__(self, *_: object) -> None:
        self._reader.cancel()
        # After SIGTERM, Chromium would leave the directory of its socket in /tmp.
        with suppress(ConnectionError, TimeoutError):  # the page may have crashed
            await self._socket.send_json({"id": 0, "method": self.CLOSE, "params": {}})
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
            elif self._is_problem(document["method"], document["params"]):
                self.problems.append(json.dumps(document["params"]))

    async def call(self, method: str, **parameters: Any) -> Any:
        """Call a method of the protocol."""
        self._calls += 1
        future = self._responses[self._calls] = asyncio.get_running_loop().create_future()
        await self._socket.send_json({"id": self._calls, "method": method, "params": parameters})
        response = await future
        assert "error" not in response, response
        return response["result"]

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
            await self.navigate("about:blank")
            earlier = len(self.problems)
            await self.navigate(new_link())
            for _ in range(600):
                if await self.run("document.getElementById('sign-out')?.title"):
                    return
                if any("ERR_NETWORK_CHANGED" in problem for problem in self.problems[earlier:]):
                    break
                await asyncio.sleep(0.1)
        pytest.fail(f"the web UI does not sign in: {self.problems}")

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


class Chromium(Page):
    """Chromium, driven by its DevTools protocol."""

    CLOSE = "Browser.close"

    async def __aenter__(self) -> Self:
        arguments = (*FLAGS, f"--user-data-dir={self._profile}", "about:blank")
        text = await self._launch(
            *arguments, port_file="DevToolsActivePort", is_written=lambda text: len(text.split()) > 1
        )
        async with self._http.get(f"http://127.0.0.1:{text.split()[0]}/json") as response:
            [self._page] = [target for target in await response.json() if target["type"] == "page"]
        await self._connect(self._page["webSocketDebuggerUrl"])
        for domain in ("Page", "Runtime", "Log"):
            await self.call(f"{domain}.enable")
        return self

    def _is_problem(self, event: str, parameters: dict[str, Any]) -> bool:
        is_error = event == "Log.entryAdded" and parameters["entry"]["level"] == "error"
        return is_error or event == "Runtime.exceptionThrown"

    async def run(self, script: str) -> Any:
        """Evaluate a JavaScript expression and return its value."""
        response = await self.call("Runtime.evaluate", expression=script, returnByValue=True, awaitPromise=True)
        assert "exceptionDetails" not in response, response
        return response["result"].get("value")

    async def run_before_each_page(self, script: str) -> None:
        """Run a script in each page that is loaded from now on, before the page's own scripts."""
        await self.call("Page.addScriptToEvaluateOnNewDocument", source=script)

    async def navigate(self, url: str) -> None:
        """Open a URL. It is not an error if the server does not respond."""
        await self.call("Page.navigate", url=url)

    async def press(self, *keys: str) -> None:
        """Press keys, given by their names or characters."""
        for key in keys:
            text = {"Enter": "\r"}.get(key, key if len(key) == 1 else "")
            parameters = {"key": key, "windowsVirtualKeyCode": KEY_CODES.get(key, 0)}
            await self.call("Input.dispatchKeyEvent", type="keyDown", text=text, **parameters)
            await self.call("Input.dispatchKeyEvent", type="keyUp", **parameters)

    async def tab(self, address: str) -> str:
        """Open another tab as a middle click does, and return who is signed in there."""
        target = (await self.call("Target.createTarget", url=address, background=True))["targetId"]
        url = self._page["webSocketDebuggerUrl"].rpartition("/")[0] + f"/{target}"
        script = {"expression": USER, "returnByValue": True}
        async with asyncio.timeout(60), self._http.ws_connect(url) as socket:
            while True:
                await socket.send_json({"id": 1, "method": "Runtime.evaluate", "params": script})
                if title := (await socket.receive_json()).get("result", {}).get("result", {}).get("value"):
                    await self.call("Target.closeTarget", targetId=target)
                    return str(title)
                await asyncio.sleep(0.1)

    async def resize(self, width: int, height: int) -> None:
        """Set the size of the window."""
        await self.call(
            "Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=False
        )

    async def screenshot(self, path: Path, width: int = 1440, height: int = 900, is_dark: bool = False) -> None:
        """Save a screenshot of a window of this size."""
        await self.resize(width, height)
        scheme = {"name": "prefers-color-scheme", "value": "dark" if is_dark else "light"}
        await self.call("Emulation.setEmulatedMedia", features=[scheme])
        await asyncio.sleep(1)  # for the transitions
        path.write_bytes(base64.b64decode((await self.call("Page.captureScreenshot"))["data"]))


class Firefox(Page):
    """Firefox, driven by WebDriver BiDi. It has the methods of ``Chromium``, but its screenshots are never dark."""

    CLOSE = "browser.close"

    async def __aenter__(self) -> Self:
        self._profile.mkdir(exist_ok=True)
        (self._profile / "user.js").write_text(
            'user_pref("network.dns.disabled", true);'
        )  # so it reaches only loopback
        arguments = ("--headless", "--no-remote", "--profile", str(self._profile), "--remote-debugging-port=0")
        text = await self._launch(*arguments, port_file="WebDriverBiDiServer.json", is_written=lambda text: "}" in text)
        await self._connect(f"ws://127.0.0.1:{json.loads(text)['ws_port']}/session")
        await self.call("session.new", capabilities={})
        await self.call("session.subscribe", events=["log.entryAdded"])
        self._context = (await self.call("browsingContext.create", type="tab"))["context"]
        await self.resize(800, 600)
        return self

    def _is_problem(self, event: str, parameters: dict[str, Any]) -> bool:
        # Firefox reports a WebSocket that could not connect as a script error, even if the page itself has closed it.
        return parameters["level"] == "error" and not FAILED_SOCKET.match(parameters["text"])

    async def run(self, script: str, context: str = "") -> Any:
        target = {"context": context or self._context}
        response = await self.call("script.evaluate", expression=script, target=target, awaitPromise=True)
        assert response["type"] == "success", response
        return _plain(response["result"])

    async def run_before_each_page(self, script: str) -> None:
        await self.call("script.addPreloadScript", functionDeclaration=f"() => {{ {script} }}")

    async def navigate(self, url: str) -> None:
        with suppress(AssertionError):
            await self.call("browsingContext.navigate", context=self._context, url=url, wait="interactive")

    async def press(self, *keys: str) -> None:
        actions = [
            {"type": kind, "value": WEBDRIVER_KEYS.get(key, key)} for key in keys for kind in ("keyDown", "keyUp")
        ]
        keyboard = {"type": "key", "id": "keyboard", "actions": actions}
        if "Tab" in keys:
            await self.run(WRAP_FOCUS)
        await self.call("input.performActions", context=self._context, actions=[keyboard])

    async def tab(self, address: str) -> str:
        context = (await self.call("browsingContext.create", type="tab", background=True))["context"]
        await self.call("browsingContext.navigate", context=context, url=address, wait="interactive")
        title = await until_async(lambda: self.run(USER, context), "the user of the new tab")
        await self.call("browsingContext.close", context=context)
        return str(title)

    async def resize(self, width: int, height: int) -> None:
        await self.call(
            "browsingContext.setViewport", context=self._context, viewport={"width": width, "height": height}
        )

    async def screenshot(self, path: Path, width: int = 1440, height: int = 900, is_dark: bool = False) -> None:
        await self.resize(width, height)
        await asyncio.sleep(1)  # for the transitions
        response = await self.call("browsingContext.captureScreenshot", context=self._context)
        path.write_bytes(base64.b64decode(response["data"]))


def _plain(remote: dict[str, Any]) -> Any:
    """Convert a value from WebDriver's serialization."""
    if remote["type"] == "array":
        return [_plain(item) for item in remote["value"]]
    if remote["type"] == "object":
        return {key: _plain(item) for key, item in remote["value"]}
    return remote.get("value")


Browser = Firefox if IS_FIREFOX else Chromium
