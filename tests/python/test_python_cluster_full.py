"""A Python function in SQL gives one model on any number of workers and through faults."""

from python_cluster_case import FunctionCase


class Faults(FunctionCase):
    def test_a_sql_function_gives_one_model(self):
        self.assert_same_model_through_faults(self.write_sql_job())
