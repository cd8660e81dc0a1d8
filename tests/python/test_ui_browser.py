"""One page of the web UI in headless Chromium."""

from browser_case import BrowserCase
from playwright.sync_api import expect


class JobPage(BrowserCase):
    def test_a_finished_job_shows_its_state_and_its_loss_curve(self):
        self.page.get_by_role("row", name="large").get_by_role("link").first.click()
        expect(self.page.get_by_role("status", name="State")).to_have_text("succeeded")
        expect(self.page.get_by_role("img", name="Loss by iteration")).to_be_visible()
