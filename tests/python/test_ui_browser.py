"""One page of the web UI in headless Chromium."""

from browser_case import BrowserCase
from playwright.sync_api import expect
from standing_cluster import write_gate
from ui_case import MARKUP

TALKING = f"""
import fault_gate

def talk(a):
    print("{MARKUP}")
    for step in (1, 2, 3):
        print("[rank 0]", {{"step": step, "total_steps": 8, "loss": 1 / 2**step}})
    fault_gate.wait()
    return a
"""


class JobPage(BrowserCase):
    def test_a_finished_job_shows_its_state_and_its_loss_curve(self):
        self.page.get_by_role("row", name="large").get_by_role("link").first.click()
        expect(self.page.get_by_role("status", name="State")).to_have_text("succeeded")
        expect(self.page.get_by_role("img", name="Loss by iteration")).to_be_visible()

    def test_a_running_job_shows_its_steps_and_its_output(self):
        (self.folder / "src").mkdir()
        (self.folder / "src/talking.py").write_text(TALKING)
        write_gate(self.folder / "src")
        step = {"python": {"call": "talking:talk", "columns": "a", "returns": {"copy": "float64"}}}
        self.cluster.add_worker()
        job_file = self.write_job("talking", 2, python={"code": "src"}, features=[step])
        with self.cluster.blocked_job(job_file) as (job, _, _):
            self.page.get_by_role("row", name="talking").get_by_role("link").first.click()
            expect(self.page.get_by_text("3 of 8")).to_be_visible()
            expect(self.page.get_by_role("img", name="Loss by step")).to_be_visible()
            expect(self.page.get_by_role("log", name="Output")).to_contain_text(MARKUP)
            self.assertEqual(self.api.call(f"/jobs/{job}")["training"]["loss"], 0.125)
            self.assertEqual(self.api.call(f"/jobs/{job}/logs?printed=true")["total"], 4)
