"""Validation of jobs that train a module. It runs no user code, so these tests need no framework."""

from module_case import create_job, create_rows
from program import Case


class ModuleValidation(Case):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        (cls.folder / "src").mkdir()
        (cls.folder / "src/torch_networks.py").write_text("raise SystemExit('planning must not import this')")
        create_rows().assign(note="text").to_parquet(cls.folder / "rows.parquet", index=False)

    def test_planning_runs_no_code(self):
        self.write("net", **create_job("torch_networks:Net", {"text_columns": "note", "arguments": {"width": 3}}))
        self.assertIn("28 bytes per trainable parameter", self.sheaf("plan net.yaml").stdout.decode())

    def test_a_custom_task_has_any_number_of_targets(self):
        for targets in ([], ["x00", "y"]):
            train = {"task": "custom", "integer_columns": "y", "target_columns": targets or None}
            self.write("net", **create_job("torch_networks:Net", train, columns={"key": "id"}))
            columns = self.ask("plan net.yaml")["columns"]
            self.assertEqual([column["name"] for column in columns if column["role"] == "target"], targets)

    def test_invalid_jobs_are_rejected(self):
        for train, sections, message in [
            ({"module": "net.py"}, {}, "module: net:Net"),
            ({"arguments": [1]}, {}, "a map of keyword arguments"),
            ({"arguments": {"schema": 1}}, {}, "passes `schema` itself"),
            ({"freeze": 3}, {}, "a name or a list of names"),
            ({"max_steps": 5, "local_steps": 2}, {}, "cannot be combined with `local_steps`"),
            ({"input_shape": [2, 0]}, {}, "a list of positive integers"),
            ({"transform": "data.py"}, {}, "data:augment"),
            ({"precision": "bf16", "algorithm": "keras"}, {}, "algorithm: torch"),
            ({"early_stopping": {"rounds": 2, "monitor": "accuracy"}}, {}, "mode: max"),
            ({"block": 0}, {}, "from 1 to 65536"),
            ({"loss": "huber"}, {}, "loss(self, output, batch)"),
            ({"text_columns": ["note", "note"]}, {}, "already has an entry `note`"),
            ({"integer_columns": "x00"}, {}, "integers or lists of integers"),
            ({"target_columns": "x00"}, {}, "needs `task: custom`"),
            ({"task": "custom"}, {}, "target_columns: y"),
            ({"task": "custom", "algorithm": "keras"}, {}, "algorithm: torch"),
            ({"text_columns": "x00"}, {}, "`x00`"),
            ({"text_columns": "note"}, {"evaluate": {"explain": True}, "split": {"test": 0.2}}, "explain"),
        ]:
            with self.subTest(train):
                self.write("net", **create_job("torch_networks:Net", train, **sections))
                self.assertIn(message, self.sheaf("plan net.yaml", codes=range(1, 100)).stderr.decode())
