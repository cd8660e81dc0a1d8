"""CatBoost with its symmetric (oblivious) trees, which have no minimum leaf size."""

import catboost
from datasets import SEED, Array

from peers.task import Task


def gradient_boosting(task: Task) -> Array:
    train = task.workload.train
    x, y, test = task.read("fortran")
    model = catboost.CatBoostClassifier(
        loss_function="MultiClass" if task.workload.multiclass else "Logloss",
        iterations=train["trees"],
        depth=train["max_depth"],
        learning_rate=train["learning_rate"],
        border_count=train["max_bins"] - 1,
        l2_leaf_reg=train["l2"],
        cat_features=task.categorical or None,
        # Like the other systems, use all rows, one Newton step per leaf, and no feature combinations.
        boosting_type="Plain",
        bootstrap_type="No",
        random_strength=0,
        leaf_estimation_iterations=1,
        max_ctr_complexity=1,
        thread_count=task.threads,
        random_seed=SEED,
        allow_writing_files=False,
        verbose=False,
        metric_period=train["trees"],
    )
    return task.select_scores(model.fit(x, y).predict_proba(test, thread_count=task.threads))
