"""Reference values for k-means and for logistic regression of many classes, from scikit-learn and glmnet.

python3 -m venv venv && venv/bin/pip install scikit-learn
venv/bin/python tests/reference/make_clusters_reference.py RSCRIPT > tests/reference/clusters.json

RSCRIPT is R's `Rscript`, with the packages glmnet and jsonlite.
"""

import json
import platform
import subprocess
import sys
import tempfile

import numpy
import sklearn
from lcg import Lcg
from sklearn.cluster import KMeans
from sklearn.linear_model import LogisticRegression
from sklearn.metrics import silhouette_score

ROWS, CLUSTERS = 400, 4
GLMNET = """
library(glmnet); library(jsonlite)
given <- fromJSON(commandArgs(TRUE)[1])
fits <- lapply(c(0, 0.5), function(alpha) {
  fit <- glmnet(given$x, given$y, family = "multinomial", alpha = alpha, lambda = 0.02,
                standardize = TRUE, thresh = 1e-18, maxit = 1e7)
  coefficients <- sapply(fit$beta, as.matrix)
  list(alpha = alpha, intercepts = as.numeric(fit$a0), coefficients = t(coefficients))
})
cat(toJSON(list(version = as.character(packageVersion("glmnet")), fits = fits), digits = NA, auto_unbox = TRUE))
"""

generator = Lcg(20270)


def draw():
    """A number in [0, 1)."""
    return generator.next() / 2**32


middles = numpy.array([[0, 0, 0], [4, 1, 0], [0, 5, 2], [3, 4, 6]], dtype=float)
cluster = [int(draw() * CLUSTERS) for _ in range(ROWS)]
noise = numpy.array([[sum(draw() for _ in range(6)) - 3 for _ in range(3)] for _ in range(ROWS)])
x = numpy.round(middles[cluster] + 2 * noise, 3)
# A few rows are of another class than their place says.
y = numpy.array([(c + 1) % CLUSTERS if draw() < 0.15 else c for c in cluster])

first = x[:CLUSTERS]
kmeans = KMeans(CLUSTERS, init=first, n_init=1, tol=0, max_iter=500).fit(x)
free = KMeans(CLUSTERS, n_init=50, tol=0, random_state=1).fit(x)

l2 = 0.05
softmax = LogisticRegression(C=1 / (ROWS * l2), tol=1e-12, max_iter=100000).fit(x, y)
with tempfile.NamedTemporaryFile("w", suffix=".json") as given, tempfile.NamedTemporaryFile("w", suffix=".R") as script:
    json.dump({"x": x.tolist(), "y": y.tolist()}, given)
    script.write(GLMNET)
    given.flush()
    script.flush()
    glmnet = json.loads(
        subprocess.run([sys.argv[1], script.name, given.name], check=True, capture_output=True, text=True).stdout
    )

print(
    json.dumps(
        {
            "command": "python tests/reference/make_clusters_reference.py Rscript",
            "versions": {
                "python": platform.python_version(),
                "numpy": numpy.__version__,
                "scikit-learn": sklearn.__version__,
                "glmnet": glmnet["version"],
            },
            "x": x.tolist(),
            "y": y.tolist(),
            "kmeans": {
                "centres": kmeans.cluster_centers_.tolist(),
                "sse": kmeans.inertia_,
                "silhouette": silhouette_score(x, kmeans.labels_, metric="sqeuclidean"),
                "best": free.inertia_,
            },
            "softmax": {"l2": l2, "intercepts": softmax.intercept_.tolist(), "coefficients": softmax.coef_.tolist()},
            "glmnet": {"lambda": 0.02, "fits": glmnet["fits"]},
        }
    )
)
