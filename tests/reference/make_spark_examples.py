"""Prints scikit-learn's and SciPy's values for tests/tests/spark_examples.rs, where they are not from Spark's guide.

python tests/reference/make_spark_examples.py
"""

import numpy as np
from scipy import stats
from sklearn import preprocessing as pre
from sklearn.feature_extraction.text import CountVectorizer, HashingVectorizer, TfidfVectorizer
from sklearn.feature_selection import SelectFdr, SelectFpr, SelectFwe, f_classif
from sklearn.linear_model import ElasticNet, LogisticRegression, Ridge
from sklearn.metrics import log_loss, mutual_info_score, root_mean_squared_error
from sklearn.model_selection import GridSearchCV
from sklearn.multiclass import OneVsRestClassifier
from sklearn.pipeline import Pipeline, make_pipeline


def show(name, *values):
    print(name, *(np.ravel(value).tolist() for value in values))


def logistic(l1, l2):
    return LogisticRegression(
        C=1 / (60 * (l1 + l2)), l1_ratio=l1 / (l1 + l2), solver="saga", tol=1e-13, max_iter=10**6, random_state=0
    )


five = np.c_[[1, 2, 4, 8, 35]]
show("robust_scaler", pre.RobustScaler(with_centering=False).fit_transform(five))
show("standard_scaler", pre.StandardScaler(with_mean=False).fit_transform(five))
show(
    "quantile_discretizer",
    pre.KBinsDiscretizer(3, encode="ordinal", quantile_method="linear").fit_transform(np.c_[[18, 19, 8, 5, 2.2]]),
)
encoder = pre.TargetEncoder(smooth=0.0, target_type="continuous").fit(np.c_[list("aaabb")], [1, 2, 6, 7, 9])
show("target_encoder", encoder.transform(np.c_[list("abc")]))

texts = ["Hi I heard about Spark", "I wish Java could use case classes", "Logistic regression models are neat"]
weights = TfidfVectorizer(token_pattern=r"\S+", norm=None).fit_transform(texts).toarray()[0]
show("tf_idf", weights[weights > 0] - 1)
model = make_pipeline(CountVectorizer(token_pattern=r"\S+"), LogisticRegression(C=250, tol=1e-12))
model.fit(["a b c d e spark", "b d", "spark f g h", "hadoop mapreduce"], [1, 0, 1, 0])
show("pipeline", model.predict_proba(["spark i j k", "l m n", "spark hadoop spark", "apache hadoop"])[:, 1])
model = Pipeline([("hash", HashingVectorizer(token_pattern=r"\S+", norm=None)), ("train", LogisticRegression())])
search = GridSearchCV(
    model, {"hash__n_features": [10, 100, 1000], "train__C": [1 / 1.2, 1 / 0.12]}, cv=2, scoring="roc_auc"
)
search.fit([f"{['hadoop', 'spark', 'pig', 'spark'][i % 4]} w{i % 3} v{i % 5}" for i in range(12)], np.arange(12) % 2)
show("cross_validator", search.predict(["spark i j k", "mapreduce spark", "apache hadoop"]))
line = np.arange(200) % 17
# The least of the penalties that the test draws.
show(
    "random_hyperparameters",
    make_pipeline(pre.StandardScaler(), Ridge(200 * 0.01209)).fit(np.c_[line], 5 + 2 * line).predict([[8]]),
)

i = np.arange(60)
x = i * 7 % 23
y = i * 5 % 13 + x // 4
rows, new = np.c_[x, y], [[2, 3], [10, 8], [20, 16], [12, 1]]
number, two = x + 2 * y + i % 11, x + i % 9 > 14
three = number // 14 % 3
# Two classes of a multinomial model have half of the coefficients each, which halves l2.
show(
    "logistic_regression", [log_loss(two, logistic(0.24, l2).fit(rows, two).predict_proba(rows)) for l2 in (0.06, 0.03)]
)
model = logistic(0.24, 0.06).fit(rows, three)
show("multiclass_logistic_regression", log_loss(three, model.predict_proba(rows)), model.predict(new))
model = OneVsRestClassifier(LogisticRegression(C=np.inf, tol=1e-12)).fit(rows, three)
show("one_vs_rest", model.predict(new), np.max([one.predict_proba(new)[:, 1] for one in model.estimators_], axis=0))
grid = [
    ElasticNet(l1 + l2, l1_ratio=l1 / (l1 + l2), fit_intercept=intercept, tol=1e-13)
    for l2 in (0.1, 0.01)
    for intercept in (False, True)
    for l1 in (0, 0.05, 0.1)
]
errors = [root_mean_squared_error(number[48:], model.fit(rows[:48], number[:48]).predict(rows[48:])) for model in grid]
show("train_validation_split", min(errors), grid[np.argmin(errors)].fit(rows, number).predict(new))
fit = stats.linregress(x, y)
rest = y - fit.intercept - fit.slope * x
aic = 6 - 2 * stats.norm.logpdf(rest, scale=rest.std()).sum()
show("generalized_linear_regression", [fit.slope, fit.stderr, fit.slope / fit.stderr, fit.pvalue, rest @ rest, aic])
show("select", f_classif(np.c_[x, y, i % 9, i % 2], two)[1])
show("vector_indexer", [len(values) for values in pre.OrdinalEncoder().fit(np.c_[x, i % 10 / 2, i % 11]).categories_])

g, c, four = two, y % 3, np.c_[i % 9, i % 2, x, y]
show(
    "select of u v x y",
    *(kind.fit(four, g).get_support() for kind in [SelectFpr(alpha=0.1), SelectFdr(alpha=0.2), SelectFwe(alpha=0.2)]),
)
show("mutual information of u v x y", [mutual_info_score(column, g) for column in four.T])
show("corr", stats.pearsonr(x, y))
show("spearman", stats.spearmanr(x, y))
show("kendall", stats.kendalltau(x, y, method="asymptotic"))
show("anova", stats.f_oneway(*(x[c == k] for k in range(3))))
distance = stats.ks_2samp(y[g], y[~g]).statistic
show("ks", distance, stats.kstwobign.sf(distance * np.sqrt(g.sum() * (~g).sum() / 60)))
counts = stats.contingency.crosstab(g, c).count
show("mutual_information", mutual_info_score(g, c), stats.chi2_contingency(counts, lambda_=0, correction=False).pvalue)
show("chi_squared_fit", stats.chisquare(y + 9, (c + 9) * (y + 9).sum() / (c + 9).sum()))
show("ks_normal", stats.kstest((x - 10) / 8, "norm", method="asymp"))
show("ks_uniform", stats.kstest(y / 16, "uniform", method="asymp"))
