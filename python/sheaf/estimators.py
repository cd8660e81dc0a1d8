"""The learners with scikit-learn's manners: they work inside `Pipeline` and `cross_val_score`.

Written by make_estimators.py from `sheaf algorithms`.
"""

from __future__ import annotations

from typing import Any

from ._estimator import Classifier, Clusterer, OutlierDetector, Regressor

__all__ = [
    "DecisionTreeClassifier",
    "DecisionTreeRegressor",
    "ExtraTreesClassifier",
    "ExtraTreesRegressor",
    "GradientBoostingClassifier",
    "GradientBoostingRegressor",
    "IsolationForest",
    "KMeans",
    "LinearRegression",
    "LogisticRegression",
    "MLPClassifier",
    "MLPRegressor",
    "RandomForestClassifier",
    "RandomForestRegressor",
]


class DecisionTreeClassifier(Classifier):
    """One tree.

    max_depth: most splits on a path (unsaid: binary: 16; else none)
    max_leaves: most leaves of a tree (unsaid: none)
    min_samples_leaf: least rows of a leaf, estimated by its share of weight (unsaid: 1)
    min_child_weight: least weight of a leaf (unsaid: 0.001)
    min_split_gain: a split must gain more (unsaid: 0)
    max_bins: most bins of a feature; missing values have one of their own (unsaid: 255)
    cat_smooth: least rows of a category, and what smooths its statistics (unsaid: 1)
    max_cat_threshold: most categories on the smaller side of a split (unsaid: 32)
    min_data_per_group: least rows of the categories that go one way in a split (unsaid: 1)
    monotone: predictions never fall (1) or rise (-1) when the column rises (unsaid: none)
    class_weight: multiplies the weights of a class's rows; balanced: all classes count the same (unsaid: none)
    features: steps before it, as in a job file
    """

    algorithm = "decision_tree"
    says_task = True

    def __init__(
        self,
        *,
        max_depth: int | None = None,
        max_leaves: int | None = None,
        min_samples_leaf: int | None = None,
        min_child_weight: float | None = None,
        min_split_gain: float | None = None,
        max_bins: int | None = None,
        cat_smooth: float | None = None,
        max_cat_threshold: int | None = None,
        min_data_per_group: int | None = None,
        monotone: dict[str, Any] | None = None,
        class_weight: Any = None,
        features: list[dict[str, Any]] | None = None,
    ) -> None:
        self.max_depth = max_depth
        self.max_leaves = max_leaves
        self.min_samples_leaf = min_samples_leaf
        self.min_child_weight = min_child_weight
        self.min_split_gain = min_split_gain
        self.max_bins = max_bins
        self.cat_smooth = cat_smooth
        self.max_cat_threshold = max_cat_threshold
        self.min_data_per_group = min_data_per_group
        self.monotone = monotone
        self.class_weight = class_weight
        self.features = features


class DecisionTreeRegressor(Regressor):
    """One tree.

    max_depth: most splits on a path (unsaid: binary: 16; else none)
    max_leaves: most leaves of a tree (unsaid: none)
    min_samples_leaf: least rows of a leaf, estimated by its share of weight (unsaid: 1)
    min_child_weight: least weight of a leaf (unsaid: 0.001)
    min_split_gain: a split must gain more (unsaid: 0)
    max_bins: most bins of a feature; missing values have one of their own (unsaid: 255)
    cat_smooth: least rows of a category, and what smooths its statistics (unsaid: 1)
    max_cat_threshold: most categories on the smaller side of a split (unsaid: 32)
    min_data_per_group: least rows of the categories that go one way in a split (unsaid: 1)
    monotone: predictions never fall (1) or rise (-1) when the column rises (unsaid: none)
    class_weight: multiplies the weights of a class's rows; balanced: all classes count the same (unsaid: none)
    features: steps before it, as in a job file
    """

    algorithm = "decision_tree"
    says_task = True

    def __init__(
        self,
        *,
        max_depth: int | None = None,
        max_leaves: int | None = None,
        min_samples_leaf: int | None = None,
        min_child_weight: float | None = None,
        min_split_gain: float | None = None,
        max_bins: int | None = None,
        cat_smooth: float | None = None,
        max_cat_threshold: int | None = None,
        min_data_per_group: int | None = None,
        monotone: dict[str, Any] | None = None,
        class_weight: Any = None,
        features: list[dict[str, Any]] | None = None,
    ) -> None:
        self.max_depth = max_depth
        self.max_leaves = max_leaves
        self.min_samples_leaf = min_samples_leaf
        self.min_child_weight = min_child_weight
        self.min_split_gain = min_split_gain
        self.max_bins = max_bins
        self.cat_smooth = cat_smooth
        self.max_cat_threshold = max_cat_threshold
        self.min_data_per_group = min_data_per_group
        self.monotone = monotone
        self.class_weight = class_weight
        self.features = features


class ExtraTreesClassifier(Classifier):
    """The mean of trees whose thresholds are drawn.

    max_depth: most splits on a path (unsaid: binary: 16; else none)
    max_leaves: most leaves of a tree (unsaid: none)
    min_samples_leaf: least rows of a leaf, estimated by its share of weight (unsaid: 1)
    min_child_weight: least weight of a leaf (unsaid: 0.001)
    min_split_gain: a split must gain more (unsaid: 0)
    max_bins: most bins of a feature; missing values have one of their own (unsaid: 255)
    cat_smooth: least rows of a category, and what smooths its statistics (unsaid: 1)
    max_cat_threshold: most categories on the smaller side of a split (unsaid: 32)
    min_data_per_group: least rows of the categories that go one way in a split (unsaid: 1)
    monotone: predictions never fall (1) or rise (-1) when the column rises (unsaid: none)
    class_weight: multiplies the weights of a class's rows; balanced: all classes count the same (unsaid: none)
    trees: number of trees; of multiclass each is kept as one a class (unsaid: 100)
    colsample_bynode: share of the features of a node (unsaid: classes: √n/n; regression: 1)
    seed: of all that is drawn (unsaid: the job's)
    features: steps before it, as in a job file
    """

    algorithm = "extra_trees"
    says_task = True

    def __init__(
        self,
        *,
        max_depth: int | None = None,
        max_leaves: int | None = None,
        min_samples_leaf: int | None = None,
        min_child_weight: float | None = None,
        min_split_gain: float | None = None,
        max_bins: int | None = None,
        cat_smooth: float | None = None,
        max_cat_threshold: int | None = None,
        min_data_per_group: int | None = None,
        monotone: dict[str, Any] | None = None,
        class_weight: Any = None,
        trees: int | None = None,
        colsample_bynode: float | None = None,
        seed: int | None = None,
        features: list[dict[str, Any]] | None = None,
    ) -> None:
        self.max_depth = max_depth
        self.max_leaves = max_leaves
        self.min_samples_leaf = min_samples_leaf
        self.min_child_weight = min_child_weight
        self.min_split_gain = min_split_gain
        self.max_bins = max_bins
        self.cat_smooth = cat_smooth
        self.max_cat_threshold = max_cat_threshold
        self.min_data_per_group = min_data_per_group
        self.monotone = monotone
        self.class_weight = class_weight
        self.trees = trees
        self.colsample_bynode = colsample_bynode
        self.seed = seed
        self.features = features


class ExtraTreesRegressor(Regressor):
    """The mean of trees whose thresholds are drawn.

    max_depth: most splits on a path (unsaid: binary: 16; else none)
    max_leaves: most leaves of a tree (unsaid: none)
    min_samples_leaf: least rows of a leaf, estimated by its share of weight (unsaid: 1)
    min_child_weight: least weight of a leaf (unsaid: 0.001)
    min_split_gain: a split must gain more (unsaid: 0)
    max_bins: most bins of a feature; missing values have one of their own (unsaid: 255)
    cat_smooth: least rows of a category, and what smooths its statistics (unsaid: 1)
    max_cat_threshold: most categories on the smaller side of a split (unsaid: 32)
    min_data_per_group: least rows of the categories that go one way in a split (unsaid: 1)
    monotone: predictions never fall (1) or rise (-1) when the column rises (unsaid: none)
    class_weight: multiplies the weights of a class's rows; balanced: all classes count the same (unsaid: none)
    trees: number of trees; of multiclass each is kept as one a class (unsaid: 100)
    colsample_bynode: share of the features of a node (unsaid: classes: √n/n; regression: 1)
    seed: of all that is drawn (unsaid: the job's)
    features: steps before it, as in a job file
    """

    algorithm = "extra_trees"
    says_task = True

    def __init__(
        self,
        *,
        max_depth: int | None = None,
        max_leaves: int | None = None,
        min_samples_leaf: int | None = None,
        min_child_weight: float | None = None,
        min_split_gain: float | None = None,
        max_bins: int | None = None,
        cat_smooth: float | None = None,
        max_cat_threshold: int | None = None,
        min_data_per_group: int | None = None,
        monotone: dict[str, Any] | None = None,
        class_weight: Any = None,
        trees: int | None = None,
        colsample_bynode: float | None = None,
        seed: int | None = None,
        features: list[dict[str, Any]] | None = None,
    ) -> None:
        self.max_depth = max_depth
        self.max_leaves = max_leaves
        self.min_samples_leaf = min_samples_leaf
        self.min_child_weight = min_child_weight
        self.min_split_gain = min_split_gain
        self.max_bins = max_bins
        self.cat_smooth = cat_smooth
        self.max_cat_threshold = max_cat_threshold
        self.min_data_per_group = min_data_per_group
        self.monotone = monotone
        self.class_weight = class_weight
        self.trees = trees
        self.colsample_bynode = colsample_bynode
        self.seed = seed
        self.features = features


class GradientBoostingClassifier(Classifier):
    """Boosted trees for numbers, counts, amounts, quantiles, classes and rankings.

    objective: the loss that is boosted (unsaid: none)
    delta: residual from which huber is absolute (LightGBM's alpha) (unsaid: 0.9)
    probability: which quantile is predicted (unsaid: 0.5)
    power: tweedie's variance power (unsaid: 1.5)
    truncation_level: rankings look at pairs of rows of a query of which one is among so many first ones
        (unsaid: 30)
    sigmoid: steepness of a ranking's pairs (unsaid: 1)
    lambdarank_norm: whether gradients of a ranking's queries are brought to a like size (unsaid: true)
    trees: number of trees; of multiclass so many for each class (unsaid: 100)
    learning_rate: what leaf values are multiplied with (unsaid: 0.1)
    growth: the best leaves first, or level after level (unsaid: leaf_wise)
    max_depth: most splits on a path (unsaid: none; depth_wise 6)
    max_leaves: most leaves of a tree (unsaid: 31; depth_wise none)
    min_samples_leaf: least rows of a leaf, estimated by its share of hessians (unsaid: 20)
    min_child_weight: least sum of hessians of a leaf (unsaid: 0.001)
    l1: taken from the sum of gradients of a leaf (unsaid: 0)
    l2: added to the sum of hessians of a leaf (unsaid: 0)
    min_split_gain: a split must gain more (unsaid: 0)
    subsample: share of rows that a tree is grown on (unsaid: 1)
    colsample_bytree: share of features of a tree (unsaid: 1)
    colsample_bynode: share of these of a node (unsaid: 1)
    max_bins: most bins of a feature; missing values have one of their own (unsaid: 255)
    cat_smooth: least rows of a category, and what smooths its statistics (unsaid: 10)
    cat_l2: what `l2` rises by in splits of many categories, up to 30 times as much where they differ by chance,
        less where they do not (unsaid: 10)
    max_cat_threshold: most categories on the smaller side of a split (unsaid: 32)
    min_data_per_group: least rows of the categories that go one way in a split, of a feature with more than 4
        (unsaid: 100; below 1,000 rows a tenth of them, but no less than `min_samples_leaf`)
    monotone: predictions never fall (1) or rise (-1) when the column rises (unsaid: none)
    interactions: columns that may stand together on a path (unsaid: any)
    class_weight: multiplies the weights of a class's rows; balanced: all classes count the same (unsaid: none)
    early_stopping: stop when the validation loss has not fallen for so many trees (of multiclass: for each
        class); the best stay (unsaid: false)
    give_up_above: stop when the validation loss, at its pace, will not fall to this; searches set it to that of
        their best trial (unsaid: none)
    boosting: each tree corrects all before it, or (dart) some are dropped while it is grown (unsaid: gbdt)
    drop_rate: dart: share of trees that are dropped (unsaid: 0.1)
    max_drop: dart: most trees that are dropped at once (unsaid: 50)
    skip_drop: dart: probability that none is dropped (unsaid: 0.5)
    seed: of all that is drawn (unsaid: the job's)
    features: steps before it, as in a job file
    """

    algorithm = "gradient_boosting"
    says_task = True

    def __init__(
        self,
        *,
        objective: str | None = None,
        delta: float | None = None,
        probability: float | None = None,
        power: float | None = None,
        truncation_level: int | None = None,
        sigmoid: float | None = None,
        lambdarank_norm: bool | None = None,
        trees: int | None = None,
        learning_rate: float | None = None,
        growth: str | None = None,
        max_depth: int | None = None,
        max_leaves: int | None = None,
        min_samples_leaf: int | None = None,
        min_child_weight: float | None = None,
        l1: float | None = None,
        l2: float | None = None,
        min_split_gain: float | None = None,
        subsample: float | None = None,
        colsample_bytree: float | None = None,
        colsample_bynode: float | None = None,
        max_bins: int | None = None,
        cat_smooth: float | None = None,
        cat_l2: float | None = None,
        max_cat_threshold: int | None = None,
        min_data_per_group: int | None = None,
        monotone: dict[str, Any] | None = None,
        interactions: list[Any] | None = None,
        class_weight: Any = None,
        early_stopping: Any = None,
        give_up_above: float | None = None,
        boosting: str | None = None,
        drop_rate: float | None = None,
        max_drop: int | None = None,
        skip_drop: float | None = None,
        seed: int | None = None,
        features: list[dict[str, Any]] | None = None,
    ) -> None:
        self.objective = objective
        self.delta = delta
        self.probability = probability
        self.power = power
        self.truncation_level = truncation_level
        self.sigmoid = sigmoid
        self.lambdarank_norm = lambdarank_norm
        self.trees = trees
        self.learning_rate = learning_rate
        self.growth = growth
        self.max_depth = max_depth
        self.max_leaves = max_leaves
        self.min_samples_leaf = min_samples_leaf
        self.min_child_weight = min_child_weight
        self.l1 = l1
        self.l2 = l2
        self.min_split_gain = min_split_gain
        self.subsample = subsample
        self.colsample_bytree = colsample_bytree
        self.colsample_bynode = colsample_bynode
        self.max_bins = max_bins
        self.cat_smooth = cat_smooth
        self.cat_l2 = cat_l2
        self.max_cat_threshold = max_cat_threshold
        self.min_data_per_group = min_data_per_group
        self.monotone = monotone
        self.interactions = interactions
        self.class_weight = class_weight
        self.early_stopping = early_stopping
        self.give_up_above = give_up_above
        self.boosting = boosting
        self.drop_rate = drop_rate
        self.max_drop = max_drop
        self.skip_drop = skip_drop
        self.seed = seed
        self.features = features


class GradientBoostingRegressor(Regressor):
    """Boosted trees for numbers, counts, amounts, quantiles, classes and rankings.

    objective: the loss that is boosted (unsaid: none)
    delta: residual from which huber is absolute (LightGBM's alpha) (unsaid: 0.9)
    probability: which quantile is predicted (unsaid: 0.5)
    power: tweedie's variance power (unsaid: 1.5)
    truncation_level: rankings look at pairs of rows of a query of which one is among so many first ones
        (unsaid: 30)
    sigmoid: steepness of a ranking's pairs (unsaid: 1)
    lambdarank_norm: whether gradients of a ranking's queries are brought to a like size (unsaid: true)
    trees: number of trees; of multiclass so many for each class (unsaid: 100)
    learning_rate: what leaf values are multiplied with (unsaid: 0.1)
    growth: the best leaves first, or level after level (unsaid: leaf_wise)
    max_depth: most splits on a path (unsaid: none; depth_wise 6)
    max_leaves: most leaves of a tree (unsaid: 31; depth_wise none)
    min_samples_leaf: least rows of a leaf, estimated by its share of hessians (unsaid: 20)
    min_child_weight: least sum of hessians of a leaf (unsaid: 0.001)
    l1: taken from the sum of gradients of a leaf (unsaid: 0)
    l2: added to the sum of hessians of a leaf (unsaid: 0)
    min_split_gain: a split must gain more (unsaid: 0)
    subsample: share of rows that a tree is grown on (unsaid: 1)
    colsample_bytree: share of features of a tree (unsaid: 1)
    colsample_bynode: share of these of a node (unsaid: 1)
    max_bins: most bins of a feature; missing values have one of their own (unsaid: 255)
    cat_smooth: least rows of a category, and what smooths its statistics (unsaid: 10)
    cat_l2: what `l2` rises by in splits of many categories, up to 30 times as much where they differ by chance,
        less where they do not (unsaid: 10)
    max_cat_threshold: most categories on the smaller side of a split (unsaid: 32)
    min_data_per_group: least rows of the categories that go one way in a split, of a feature with more than 4
        (unsaid: 100; below 1,000 rows a tenth of them, but no less than `min_samples_leaf`)
    monotone: predictions never fall (1) or rise (-1) when the column rises (unsaid: none)
    interactions: columns that may stand together on a path (unsaid: any)
    class_weight: multiplies the weights of a class's rows; balanced: all classes count the same (unsaid: none)
    early_stopping: stop when the validation loss has not fallen for so many trees (of multiclass: for each
        class); the best stay (unsaid: false)
    give_up_above: stop when the validation loss, at its pace, will not fall to this; searches set it to that of
        their best trial (unsaid: none)
    boosting: each tree corrects all before it, or (dart) some are dropped while it is grown (unsaid: gbdt)
    drop_rate: dart: share of trees that are dropped (unsaid: 0.1)
    max_drop: dart: most trees that are dropped at once (unsaid: 50)
    skip_drop: dart: probability that none is dropped (unsaid: 0.5)
    seed: of all that is drawn (unsaid: the job's)
    features: steps before it, as in a job file
    """

    algorithm = "gradient_boosting"
    says_task = True

    def __init__(
        self,
        *,
        objective: str | None = None,
        delta: float | None = None,
        probability: float | None = None,
        power: float | None = None,
        truncation_level: int | None = None,
        sigmoid: float | None = None,
        lambdarank_norm: bool | None = None,
        trees: int | None = None,
        learning_rate: float | None = None,
        growth: str | None = None,
        max_depth: int | None = None,
        max_leaves: int | None = None,
        min_samples_leaf: int | None = None,
        min_child_weight: float | None = None,
        l1: float | None = None,
        l2: float | None = None,
        min_split_gain: float | None = None,
        subsample: float | None = None,
        colsample_bytree: float | None = None,
        colsample_bynode: float | None = None,
        max_bins: int | None = None,
        cat_smooth: float | None = None,
        cat_l2: float | None = None,
        max_cat_threshold: int | None = None,
        min_data_per_group: int | None = None,
        monotone: dict[str, Any] | None = None,
        interactions: list[Any] | None = None,
        class_weight: Any = None,
        early_stopping: Any = None,
        give_up_above: float | None = None,
        boosting: str | None = None,
        drop_rate: float | None = None,
        max_drop: int | None = None,
        skip_drop: float | None = None,
        seed: int | None = None,
        features: list[dict[str, Any]] | None = None,
    ) -> None:
        self.objective = objective
        self.delta = delta
        self.probability = probability
        self.power = power
        self.truncation_level = truncation_level
        self.sigmoid = sigmoid
        self.lambdarank_norm = lambdarank_norm
        self.trees = trees
        self.learning_rate = learning_rate
        self.growth = growth
        self.max_depth = max_depth
        self.max_leaves = max_leaves
        self.min_samples_leaf = min_samples_leaf
        self.min_child_weight = min_child_weight
        self.l1 = l1
        self.l2 = l2
        self.min_split_gain = min_split_gain
        self.subsample = subsample
        self.colsample_bytree = colsample_bytree
        self.colsample_bynode = colsample_bynode
        self.max_bins = max_bins
        self.cat_smooth = cat_smooth
        self.cat_l2 = cat_l2
        self.max_cat_threshold = max_cat_threshold
        self.min_data_per_group = min_data_per_group
        self.monotone = monotone
        self.interactions = interactions
        self.class_weight = class_weight
        self.early_stopping = early_stopping
        self.give_up_above = give_up_above
        self.boosting = boosting
        self.drop_rate = drop_rate
        self.max_drop = max_drop
        self.skip_drop = skip_drop
        self.seed = seed
        self.features = features


class IsolationForest(OutlierDetector):
    """A score between 0 and 1 for how anomalous a row is; learns without a target.

    trees: number of trees (unsaid: 100)
    max_samples: rows that a tree sees, drawn without replacement (unsaid: 256)
    max_features: share of the features that a tree sees (unsaid: 1)
    contamination: share of the training rows that are anomalies: predictions get a column `anomaly` (unsaid:
        none)
    seed: of the samples of rows and features, and of the splits (unsaid: the job's)
    features: steps before it, as in a job file
    """

    algorithm = "isolation_forest"
    says_task = False

    def __init__(
        self,
        *,
        trees: int | None = None,
        max_samples: int | None = None,
        max_features: float | None = None,
        contamination: Any = None,
        seed: int | None = None,
        features: list[dict[str, Any]] | None = None,
    ) -> None:
        self.trees = trees
        self.max_samples = max_samples
        self.max_features = max_features
        self.contamination = contamination
        self.seed = seed
        self.features = features


class KMeans(Clusterer):
    """Clusters around centres; learns without a target.

    k: number of clusters (unsaid: must be said)
    starts: sets of first centres that are tried side by side, each the best of several (unsaid: 1)
    max_iterations: steps at most (unsaid: 300)
    tolerance: it ends when the centres' squared moves are below this times the mean variance of the features
        (unsaid: 0.0001)
    seed: of the first centres (unsaid: the job's)
    features: steps before it, as in a job file
    """

    algorithm = "kmeans"
    says_task = False

    def __init__(
        self,
        *,
        k: int | None = None,
        starts: int | None = None,
        max_iterations: int | None = None,
        tolerance: float | None = None,
        seed: int | None = None,
        features: list[dict[str, Any]] | None = None,
    ) -> None:
        self.k = k
        self.starts = starts
        self.max_iterations = max_iterations
        self.tolerance = tolerance
        self.seed = seed
        self.features = features


class LinearRegression(Regressor):
    """Least squares with l1 and l2 penalties.

    l1: weight of Σ |β|; sets coefficients to 0 (unsaid: 0)
    l2: weight of Σ β² / 2; shrinks coefficients (unsaid: 0; with hashed columns or words the mean of their Σ x²
        a row, by the number of rows)
    fit_intercept: fit an intercept; never penalised (unsaid: true)
    standardization: the penalties see standardised features; coefficients come back on the original scale
        (unsaid: true, but hashed columns and words as they are)
    solver: gram: the normal equations, one pass; lbfgs: steps; auto: gram up to 512 coefficients (unsaid: auto)
    max_iterations: steps of the optimizer at most (unsaid: 1000)
    tolerance: norm of the gradient, relative to its start, that counts as converged (unsaid: 1e-9; with hashed
        columns or words 1e-3)
    features: steps before it, as in a job file
    """

    algorithm = "linear_regression"
    says_task = False

    def __init__(
        self,
        *,
        l1: float | None = None,
        l2: float | None = None,
        fit_intercept: bool | None = None,
        standardization: bool | None = None,
        solver: str | None = None,
        max_iterations: int | None = None,
        tolerance: float | None = None,
        features: list[dict[str, Any]] | None = None,
    ) -> None:
        self.l1 = l1
        self.l2 = l2
        self.fit_intercept = fit_intercept
        self.standardization = standardization
        self.solver = solver
        self.max_iterations = max_iterations
        self.tolerance = tolerance
        self.features = features


class LogisticRegression(Classifier):
    """Two or many classes by a linear model with l1 and l2 penalties.

    l1: weight of Σ |β|; sets coefficients to 0 (unsaid: 0)
    l2: weight of Σ β² / 2; shrinks coefficients (unsaid: 0; with hashed columns or words the mean of their Σ x²
        a row, by the number of rows)
    fit_intercept: fit an intercept; never penalised (unsaid: true)
    standardization: the penalties see standardised features; coefficients come back on the original scale
        (unsaid: true, but hashed columns and words as they are)
    class_weight: multiplies the weights of a class's rows; balanced: all classes count the same (unsaid: none)
    solver: newton: few exact steps; lbfgs: many cheap ones; auto: newton up to 64 coefficients (512 with l1),
        and up to 512 where 100 steps of lbfgs were not enough (unsaid: auto)
    max_iterations: steps of the optimizer at most (unsaid: 1000)
    tolerance: norm of the gradient, relative to its start, that counts as converged (unsaid: 1e-9; with hashed
        columns or words 1e-3)
    features: steps before it, as in a job file
    """

    algorithm = "logistic_regression"
    says_task = True

    def __init__(
        self,
        *,
        l1: float | None = None,
        l2: float | None = None,
        fit_intercept: bool | None = None,
        standardization: bool | None = None,
        class_weight: Any = None,
        solver: str | None = None,
        max_iterations: int | None = None,
        tolerance: float | None = None,
        features: list[dict[str, Any]] | None = None,
    ) -> None:
        self.l1 = l1
        self.l2 = l2
        self.fit_intercept = fit_intercept
        self.standardization = standardization
        self.class_weight = class_weight
        self.solver = solver
        self.max_iterations = max_iterations
        self.tolerance = tolerance
        self.features = features


class MLPClassifier(Classifier):
    """A neural network of dense layers, for numbers and classes.

    hidden: outputs of each hidden layer (unsaid: [128])
    activation: what stands behind each hidden layer (unsaid: relu)
    dropout: share of the outputs of hidden layers that a step leaves out (unsaid: 0)
    embedding: numbers that a category of a column of text or codes becomes (unsaid: half its categories, at
        most 50)
    epochs: how often every training row is met (unsaid: 30)
    batch_size: rows of a step; above 256 about so many (unsaid: a 256th of the training rows, a power of two
        from 32 to 4096)
    learning_rate: length of a step (unsaid: 0.001)
    optimizer: how parameters follow their gradients (unsaid: adam)
    momentum: sgd: share of the last step that is repeated (unsaid: 0.9)
    weight_decay: draws weights towards 0: of adamw apart from the gradient, else added to it; biases are free
        (unsaid: 0)
    schedule: how the learning rate falls to 0 until the last epoch (unsaid: constant)
    warmup: epochs in which the learning rate rises from 0 (unsaid: 0)
    early_stopping: stop when the validation loss has not fallen for so many epochs; the best parameters stay
        (unsaid: false)
    local_steps: above 1 each shard of the table takes so many steps over its own rows, then parameters are
        averaged: less is sent, and it learns a little less in an epoch (unsaid: 1)
    class_weight: multiplies the weights of a class's rows; balanced: all classes count the same (unsaid: none)
    seed: of all that is drawn (unsaid: the job's)
    features: steps before it, as in a job file
    """

    algorithm = "mlp"
    says_task = True

    def __init__(
        self,
        *,
        hidden: Any = None,
        activation: str | None = None,
        dropout: float | None = None,
        embedding: int | None = None,
        epochs: int | None = None,
        batch_size: int | None = None,
        learning_rate: float | None = None,
        optimizer: str | None = None,
        momentum: float | None = None,
        weight_decay: float | None = None,
        schedule: str | None = None,
        warmup: float | None = None,
        early_stopping: Any = None,
        local_steps: int | None = None,
        class_weight: Any = None,
        seed: int | None = None,
        features: list[dict[str, Any]] | None = None,
    ) -> None:
        self.hidden = hidden
        self.activation = activation
        self.dropout = dropout
        self.embedding = embedding
        self.epochs = epochs
        self.batch_size = batch_size
        self.learning_rate = learning_rate
        self.optimizer = optimizer
        self.momentum = momentum
        self.weight_decay = weight_decay
        self.schedule = schedule
        self.warmup = warmup
        self.early_stopping = early_stopping
        self.local_steps = local_steps
        self.class_weight = class_weight
        self.seed = seed
        self.features = features


class MLPRegressor(Regressor):
    """A neural network of dense layers, for numbers and classes.

    hidden: outputs of each hidden layer (unsaid: [128])
    activation: what stands behind each hidden layer (unsaid: relu)
    dropout: share of the outputs of hidden layers that a step leaves out (unsaid: 0)
    embedding: numbers that a category of a column of text or codes becomes (unsaid: half its categories, at
        most 50)
    epochs: how often every training row is met (unsaid: 30)
    batch_size: rows of a step; above 256 about so many (unsaid: a 256th of the training rows, a power of two
        from 32 to 4096)
    learning_rate: length of a step (unsaid: 0.001)
    optimizer: how parameters follow their gradients (unsaid: adam)
    momentum: sgd: share of the last step that is repeated (unsaid: 0.9)
    weight_decay: draws weights towards 0: of adamw apart from the gradient, else added to it; biases are free
        (unsaid: 0)
    schedule: how the learning rate falls to 0 until the last epoch (unsaid: constant)
    warmup: epochs in which the learning rate rises from 0 (unsaid: 0)
    early_stopping: stop when the validation loss has not fallen for so many epochs; the best parameters stay
        (unsaid: false)
    local_steps: above 1 each shard of the table takes so many steps over its own rows, then parameters are
        averaged: less is sent, and it learns a little less in an epoch (unsaid: 1)
    class_weight: multiplies the weights of a class's rows; balanced: all classes count the same (unsaid: none)
    seed: of all that is drawn (unsaid: the job's)
    features: steps before it, as in a job file
    """

    algorithm = "mlp"
    says_task = True

    def __init__(
        self,
        *,
        hidden: Any = None,
        activation: str | None = None,
        dropout: float | None = None,
        embedding: int | None = None,
        epochs: int | None = None,
        batch_size: int | None = None,
        learning_rate: float | None = None,
        optimizer: str | None = None,
        momentum: float | None = None,
        weight_decay: float | None = None,
        schedule: str | None = None,
        warmup: float | None = None,
        early_stopping: Any = None,
        local_steps: int | None = None,
        class_weight: Any = None,
        seed: int | None = None,
        features: list[dict[str, Any]] | None = None,
    ) -> None:
        self.hidden = hidden
        self.activation = activation
        self.dropout = dropout
        self.embedding = embedding
        self.epochs = epochs
        self.batch_size = batch_size
        self.learning_rate = learning_rate
        self.optimizer = optimizer
        self.momentum = momentum
        self.weight_decay = weight_decay
        self.schedule = schedule
        self.warmup = warmup
        self.early_stopping = early_stopping
        self.local_steps = local_steps
        self.class_weight = class_weight
        self.seed = seed
        self.features = features


class RandomForestClassifier(Classifier):
    """The mean of trees on rows drawn with replacement and features drawn at every node.

    max_depth: most splits on a path (unsaid: binary: 16; else none)
    max_leaves: most leaves of a tree (unsaid: none)
    min_samples_leaf: least rows of a leaf, estimated by its share of weight (unsaid: 1)
    min_child_weight: least weight of a leaf (unsaid: 0.001)
    min_split_gain: a split must gain more (unsaid: 0)
    max_bins: most bins of a feature; missing values have one of their own (unsaid: 255)
    cat_smooth: least rows of a category, and what smooths its statistics (unsaid: 1)
    max_cat_threshold: most categories on the smaller side of a split (unsaid: 32)
    min_data_per_group: least rows of the categories that go one way in a split (unsaid: 1)
    monotone: predictions never fall (1) or rise (-1) when the column rises (unsaid: none)
    class_weight: multiplies the weights of a class's rows; balanced: all classes count the same (unsaid: none)
    trees: number of trees; of multiclass each is kept as one a class (unsaid: 100)
    colsample_bynode: share of the features of a node (unsaid: classes: √n/n; regression: 1)
    seed: of all that is drawn (unsaid: the job's)
    features: steps before it, as in a job file
    """

    algorithm = "random_forest"
    says_task = True

    def __init__(
        self,
        *,
        max_depth: int | None = None,
        max_leaves: int | None = None,
        min_samples_leaf: int | None = None,
        min_child_weight: float | None = None,
        min_split_gain: float | None = None,
        max_bins: int | None = None,
        cat_smooth: float | None = None,
        max_cat_threshold: int | None = None,
        min_data_per_group: int | None = None,
        monotone: dict[str, Any] | None = None,
        class_weight: Any = None,
        trees: int | None = None,
        colsample_bynode: float | None = None,
        seed: int | None = None,
        features: list[dict[str, Any]] | None = None,
    ) -> None:
        self.max_depth = max_depth
        self.max_leaves = max_leaves
        self.min_samples_leaf = min_samples_leaf
        self.min_child_weight = min_child_weight
        self.min_split_gain = min_split_gain
        self.max_bins = max_bins
        self.cat_smooth = cat_smooth
        self.max_cat_threshold = max_cat_threshold
        self.min_data_per_group = min_data_per_group
        self.monotone = monotone
        self.class_weight = class_weight
        self.trees = trees
        self.colsample_bynode = colsample_bynode
        self.seed = seed
        self.features = features


class RandomForestRegressor(Regressor):
    """The mean of trees on rows drawn with replacement and features drawn at every node.

    max_depth: most splits on a path (unsaid: binary: 16; else none)
    max_leaves: most leaves of a tree (unsaid: none)
    min_samples_leaf: least rows of a leaf, estimated by its share of weight (unsaid: 1)
    min_child_weight: least weight of a leaf (unsaid: 0.001)
    min_split_gain: a split must gain more (unsaid: 0)
    max_bins: most bins of a feature; missing values have one of their own (unsaid: 255)
    cat_smooth: least rows of a category, and what smooths its statistics (unsaid: 1)
    max_cat_threshold: most categories on the smaller side of a split (unsaid: 32)
    min_data_per_group: least rows of the categories that go one way in a split (unsaid: 1)
    monotone: predictions never fall (1) or rise (-1) when the column rises (unsaid: none)
    class_weight: multiplies the weights of a class's rows; balanced: all classes count the same (unsaid: none)
    trees: number of trees; of multiclass each is kept as one a class (unsaid: 100)
    colsample_bynode: share of the features of a node (unsaid: classes: √n/n; regression: 1)
    seed: of all that is drawn (unsaid: the job's)
    features: steps before it, as in a job file
    """

    algorithm = "random_forest"
    says_task = True

    def __init__(
        self,
        *,
        max_depth: int | None = None,
        max_leaves: int | None = None,
        min_samples_leaf: int | None = None,
        min_child_weight: float | None = None,
        min_split_gain: float | None = None,
        max_bins: int | None = None,
        cat_smooth: float | None = None,
        max_cat_threshold: int | None = None,
        min_data_per_group: int | None = None,
        monotone: dict[str, Any] | None = None,
        class_weight: Any = None,
        trees: int | None = None,
        colsample_bynode: float | None = None,
        seed: int | None = None,
        features: list[dict[str, Any]] | None = None,
    ) -> None:
        self.max_depth = max_depth
        self.max_leaves = max_leaves
        self.min_samples_leaf = min_samples_leaf
        self.min_child_weight = min_child_weight
        self.min_split_gain = min_split_gain
        self.max_bins = max_bins
        self.cat_smooth = cat_smooth
        self.max_cat_threshold = max_cat_threshold
        self.min_data_per_group = min_data_per_group
        self.monotone = monotone
        self.class_weight = class_weight
        self.trees = trees
        self.colsample_bynode = colsample_bynode
        self.seed = seed
        self.features = features
