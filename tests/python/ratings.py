"""Synthetic ratings, ALS jobs over them, and NumPy references for factors, top-k search and ranking metrics."""

import numpy as np
import pandas as pd
from scipy import optimize

import sheaf

COLUMNS = {"user": "person", "item": "movie", "target": "stars"}
SPLIT = {"by": "column", "column": "part"}


def generate_ratings(rows=5000, users=300, items=130):
    """Returns ratings with skewed counts and repeated pairs. Some test rows have a new user, a new item or both."""
    rng = np.random.default_rng(5)
    user, item = ((count * rng.random(rows) ** 2).astype(int) for count in (users, items))
    affinity = (rng.normal(size=(users, 2))[user] * rng.normal(size=(items, 2))[item]).sum(axis=1)
    part = rng.choice(["train", "test"], rows, p=[0.8, 0.2])
    user[:20] += users
    item[10:30] += items
    part[:30] = "test"
    return pd.DataFrame(
        {
            "person": user,
            "movie": [f"m{index}" for index in item],
            "stars": np.clip(np.round(3 + affinity + rng.normal(0, 0.3, rows)), 1, 5),
            "weight": rng.integers(0, 5, rows) / 2,
            "device": rng.choice(["phone", "tv"], rows),
            "part": part,
        }
    )


ROWS = generate_ratings()
TRAIN, TEST = (ROWS[ROWS.part == part] for part in ("train", "test"))


def create_job(rows=ROWS, *, train=None, columns=None, views=None, **sections):
    sections = {"name": "movies", "shard_rows": 1024, "split": SPLIT, **sections}
    return sheaf.Job(
        {name: section for name, section in sections.items() if section is not None},
        tables={"ratings": rows, **(views or {})},
        columns={role: name for role, name in (COLUMNS | (columns or {})).items() if name},
        train={"algorithm": "als", "rank": 4, "epochs": 2, "blocks": 3, **(train or {})},
    )


def run_job(*arguments, **sections):
    return create_job(*arguments, **sections).run(quiet=True)


def read_factors(model, rows=TRAIN):
    """Returns the user factors and the item factors as frames that are indexed by key."""
    found = model.user_factors(rows.person.drop_duplicates()), model.item_factors(rows.movie.drop_duplicates())
    return [pd.DataFrame(np.stack(side.factors).astype(float), index=side.iloc[:, 0]) for side in found]


def solve_users(rows, items, l2=0.1, implicit=False, alpha=1.0, nonnegative=False, **_):
    """Solves Spark's normal equations for each user. A weight counts as that many copies of its row."""
    factors, solutions = items.to_numpy(), {}
    for user, own in rows.assign(position=items.index.get_indexer(rows.movie)).groupby("person"):
        position, stars, weight = own.position.to_numpy(), own.stars.to_numpy(), own.weight.to_numpy()
        if implicit:
            totals = np.bincount(position, stars * weight, len(factors))
            design, target, weight, count = factors, totals > 0, 1 + alpha * abs(totals), (totals > 0).sum()
        else:
            design, target, count = factors[position], stars, weight.sum()
        design = np.vstack([design * np.sqrt(weight)[:, None], np.sqrt(l2 * count) * np.eye(factors.shape[1])])
        target = np.concatenate([target * np.sqrt(weight), np.zeros(factors.shape[1])])
        solutions[user] = (optimize.nnls if nonnegative else np.linalg.lstsq)(design, target)[0]
    return pd.DataFrame(solutions).T


def predict_pairs(users, items, rows):
    """Returns the dot products, with NaN for an unknown user or item."""
    return (users.reindex(rows.person).to_numpy() * items.reindex(rows.movie).to_numpy()).sum(axis=1)


def score_unseen(users, items, seen=TRAIN):
    """Returns the score of every user and item, with NaN for the pairs in `seen`."""
    scores = users.to_numpy() @ items.to_numpy().T
    scores[users.index.get_indexer(seen.person), items.index.get_indexer(seen.movie)] = np.nan
    return pd.DataFrame(scores, users.index, items.index)


def list_rankings(scores, relevant_rows, fallback=None):
    """Returns the ranked items and the relevant unseen items of each user who has any."""
    rankings = []
    for user, movies in relevant_rows.groupby("person").movie:
        relevant = set(movies) if fallback else set(movies) & set(scores.columns)
        ranked = fallback
        if user in scores.index:
            own = scores.loc[user]
            ranked = own.dropna().sort_values(ascending=False).index.tolist()
            relevant -= set(own.index[own.isna()])
        if relevant and ranked is not None:
            rankings.append((ranked, sorted(relevant)))
    return rankings


def compute_user_metrics(rankings, k):
    """Returns the metrics of each user, as Spark's `RankingMetrics` defines them."""
    rows = []
    for ranked, relevant in rankings:
        ranks, ideal = 1 + np.flatnonzero(np.isin(ranked[:k], relevant)), 1 + np.arange(min(k, len(relevant)))
        rows.append(
            {
                "ndcg": (1 / np.log2(ranks + 1)).sum() / (1 / np.log2(ideal + 1)).sum(),
                "map": (ideal[: len(ranks)] / ranks).sum() / len(ideal),
                "precision": len(ranks) / k,
                "recall": len(ranks) / len(relevant),
                "hit_rate": min(len(ranks), 1),
            }
        )
    return pd.DataFrame(rows).add_suffix(f"@{k}")
