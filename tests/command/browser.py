"""Headless Chromium, shared by all tests."""

import atexit
import contextlib
import functools
import os
import shutil

from selenium import webdriver

from processes import LIMIT


@functools.cache
def browser():
    options = webdriver.ChromeOptions()
    options.binary_location = shutil.which("chromium") or shutil.which("google-chrome") or ""
    for argument in ["headless", "disable-gpu", "disable-quic", "no-first-run", "disable-background-networking",
                     "disable-component-update", "disable-sync", "window-size=1280,900"]:
        options.add_argument(f"--{argument}")
    # Unlike `localhost`, these names are no secure context, so their requests lack `Sec-Fetch-Site`.
    options.add_argument("--host-resolver-rules=MAP *.test 127.0.0.1")
    options.add_argument("--no-proxy-server")
    if os.geteuid() == 0:
        # Chromium does not start as root otherwise.
        options.add_argument("--no-sandbox")
    options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
    driver = webdriver.Chrome(options, webdriver.ChromeService(shutil.which("chromedriver")))
    driver.set_script_timeout(LIMIT)
    atexit.register(driver.quit)
    return driver


def run(code, *arguments):
    """Runs the body of an async function in the page. It gets the arguments as `args`."""
    return browser().execute_script(f"return (async (...args) => {{ {code} }})(...arguments)", *arguments)


def center(selector):
    """Returns the position of an element in the window."""
    return run("const { x, y, width, height } = document.querySelector(args[0]).getBoundingClientRect(); return { x: x + width / 2, y: y + height / 2 }", selector)


@contextlib.contextmanager
def clicking(position, count=1):
    """Holds the mouse button down during the block. `count` is 2 for the second click of a double click."""
    event = position | {"button": "left", "clickCount": count}
    browser().execute_cdp_cmd("Input.dispatchMouseEvent", event | {"type": "mousePressed"})
    try:
        yield
    finally:
        browser().execute_cdp_cmd("Input.dispatchMouseEvent", event | {"type": "mouseReleased"})
