"""Messages that tell the user what to do next."""

import numpy as np
import pandas as pd
from program import Case


class Hints(Case):
    def write_job(self, data, **sections):
        pd.DataFrame(data).to_parquet(self.folder / "rows.parquet", index=False)
        self.write("job", tables={"rows": "rows.parquet"}, **sections)

    def assert_fails(self, line, message):
        self.assertIn(message, " ".join(self.sheaf(line, codes=range(1, 10)).stderr.decode().split()))

    def test_auto_names_a_binary_metric_that_does_not_suit_the_target(self):
        data = {"x": np.arange(50), "y": np.arange(50) / 7}
        self.write_job(data, columns={"target": "y"}, train={"algorithm": "auto", "metric": "auc"})
        self.assert_fails("run job.yaml --workers 1", "`auc` needs a binary target, but `y`")

    def test_the_plan_of_auto_does_not_name_its_first_learner(self):
        data = {"day": pd.date_range("2024-01-01", periods=50), "y": np.arange(50) / 7}
        self.write_job(data, columns={"target": "y"}, train={"algorithm": "auto"})
        plan = self.sheaf("plan job.yaml").stdout.decode()
        self.assertIn("target of auto", plan)
        self.assertNotRegex(plan, "gradient_boosting|train.features")

    def test_models_show_names_the_algorithm_and_the_tables(self):
        rows = pd.DataFrame({"basket": ["bread,jam", "bread"]})
        self.train("baskets", rows, columns={"items": "basket"}, train={"algorithm": "fp_growth"})
        shown = self.sheaf("models show baskets@1").stdout.decode()
        self.assertRegex(shown, "(?s)fp_growth.*itemsets, rules.*sheaf models table baskets@1 itemsets")

    def test_a_list_of_items_must_be_converted_to_a_string(self):
        self.write_job({"basket": [["bread", "jam"]]}, columns={"items": "basket"}, train={"algorithm": "fp_growth"})
        self.assert_fails("plan job.yaml", "use array_to_string")

    def test_a_preview_reports_that_no_feature_is_left(self):
        self.write_job({"x": [1, 2]}, features=[{"sql": {"x": "CAST(x AS VARCHAR)"}}])
        self.assert_fails("data head job.yaml --after features", "no feature is left")
