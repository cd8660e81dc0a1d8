"""A base class that opens the web UI in headless Chromium, and fails on errors in its console."""

import shutil

from playwright.sync_api import expect, sync_playwright
from ui_case import UiCase

expect.set_options(timeout=120_000)


class BrowserCase(UiCase):
    def setUp(self):
        chromium = shutil.which("chromium") or shutil.which("google-chrome")
        self.assertTrue(chromium, "install Chromium (Debian: apt-get install chromium)")
        browser = self.enterContext(sync_playwright()).chromium.launch(executable_path=chromium)
        self.addCleanup(browser.close)
        self.page, self.errors = browser.new_page(), []
        self.page.on("pageerror", lambda error: self.errors.append(str(error)))
        self.page.on("console", lambda message: message.type == "error" and self.errors.append(message.text))
        link = self.start_ui()
        self.url = link.split("/#")[0]
        self.page.goto(link)
        expect(self.page.get_by_role("heading", name="Jobs")).to_be_visible()

    def tearDown(self):
        self.assertEqual(self.errors, [])
