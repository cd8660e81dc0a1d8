"""A base class that opens the web UI in headless Chromium, and fails on errors in its console."""

import shutil
import unittest

from playwright.sync_api import expect, sync_playwright
from ui_case import UiCase

CHROMIUM = shutil.which("chromium") or shutil.which("google-chrome")
TIMEOUT_MS = 180_000
expect.set_options(timeout=TIMEOUT_MS)


@unittest.skipUnless(CHROMIUM, "this test needs Chromium or Chrome (Debian: apt-get install chromium)")
class BrowserCase(UiCase):
    def setUp(self):
        browser = self.enterContext(sync_playwright()).chromium.launch(executable_path=CHROMIUM, timeout=TIMEOUT_MS)
        self.addCleanup(browser.close)
        self.page, self.errors = browser.new_page(), []
        self.page.set_default_timeout(TIMEOUT_MS)
        self.page.on("pageerror", lambda error: self.errors.append(str(error)))
        self.page.on("console", lambda message: message.type == "error" and self.errors.append(message.text))
        link = self.start_ui()
        self.url = link.split("/#")[0]
        self.page.goto(link)
        expect(self.page.get_by_role("heading", name="Jobs")).to_be_visible()

    def tearDown(self):
        self.assertEqual(self.errors, [])
