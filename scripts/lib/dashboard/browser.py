"""Headless Chromium, driven through ChromeDriver's WebDriver protocol."""
import base64
import http.client
import json
import os

from .. import Failed, programs, wait_until
from ..processes import START_TIMEOUT_S, free_port

FLAGS = ["--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update",
         "--disable-sync", "--disable-dev-shm-usage", "--no-proxy-server", "--hide-scrollbars"]
# WebDriver's codes for the keys.
ENTER_KEY, ESCAPE_KEY, TAB_KEY = "\ue007", "\ue00c", "\ue004"


class Browser:
    """One tab, which accepts any certificate. Raises `Unavailable` without Chromium."""

    def __init__(self, processes):
        binary, driver = programs.installed("chromium", "chromium"), programs.installed("chromedriver", "chromium-driver")
        self._port, self._path = free_port(), "/session"
        processes.start([driver, f"--port={self._port}"], self._port, env={"TMPDIR": processes.folder()})
        # Chromium's sandbox does not work for root.
        options = {"binary": binary, "args": FLAGS + (["--no-sandbox"] if os.geteuid() == 0 else [])}
        wanted = {"acceptInsecureCerts": True, "goog:chromeOptions": options, "goog:loggingPrefs": {"browser": "ALL", "performance": "ALL"}}
        self._path += "/" + self._post("", capabilities={"alwaysMatch": wanted})["sessionId"]

    def open(self, url):
        """Loads a page, and forgets the requests and errors of the one before."""
        self._post("/url", url="about:blank")
        self.requests()
        self.errors()
        self._post("/url", url=url)

    def evaluate(self, expression, *arguments):
        return self._post("/execute/sync", script=f"return {expression}", args=arguments)

    def press_enter(self, selector):
        """Gives the first matching element the keyboard focus, and presses Enter."""
        [element] = self._post("/element", using="css selector", value=selector).values()
        self._post(f"/element/{element}/value", text=ENTER_KEY)

    def press(self, key: str) -> None:
        """Presses a key in the element that has the focus."""
        strokes = [{"type": kind, "value": key} for kind in ("keyDown", "keyUp")]
        self._post("/actions", actions=[{"type": "key", "id": "keyboard", "actions": strokes}])

    def texts(self, selector):
        """The text of each matching element that is not hidden, with single spaces."""
        visible = "[...document.querySelectorAll(arguments[0])].filter(it => it.checkVisibility())"
        texts = self.evaluate(f"{visible}.map(it => it.innerText ?? '')", selector)
        return [" ".join(text.split()) for text in texts]

    def wait_for(self, what, condition):
        """Waits until `condition()` is true. Raises `Failed` with the text of the page on a timeout."""
        if not wait_until(condition, START_TIMEOUT_S):
            raise Failed(f"the page does not show {what}: {self.texts('body')} {self.errors()}")

    def wait_for_text(self, selector, text):
        self.wait_for(f"{text!r} in {selector}", lambda: any(text in found for found in self.texts(selector)))

    def requests(self):
        """The URLs that were requested since the last call."""
        events = [json.loads(entry["message"])["message"] for entry in self._post("/se/log", type="performance")]
        return [event["params"]["request"]["url"] for event in events if event["method"] == "Network.requestWillBeSent"]

    def errors(self):
        """The errors on the console since the last call, violations of the content security policy included."""
        return [entry["message"] for entry in self._post("/se/log", type="browser") if entry["level"] == "SEVERE"]

    def resize(self, width, height=800):
        self.devtools("Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=False)

    def screenshot(self, path, width=1440):
        """Saves the whole page as a PNG file."""
        for _ in range(2):
            # The height depends on the width.
            self.resize(width, self.evaluate("document.body.offsetHeight"))
        # Charts follow a new size in the next frame.
        self.evaluate("new Promise(done => requestAnimationFrame(() => requestAnimationFrame(done)))")
        path.write_bytes(base64.b64decode(self.devtools("Page.captureScreenshot")["data"]))

    def devtools(self, command, **parameters):
        return self._post("/goog/cdp/execute", cmd=command, params=parameters)

    def _post(self, path, **body):
        connection = http.client.HTTPConnection("127.0.0.1", self._port, timeout=START_TIMEOUT_S)
        connection.request("POST", self._path + path, json.dumps(body))
        response = connection.getresponse()
        value = json.load(response)["value"]
        connection.close()
        if response.status != 200:
            raise Failed(f"ChromeDriver, {path}: {value['message']}")
        return value
