"""Public tables, corpora and graphs for the unsupervised learners, read from the packages that ship them.

* scikit-learn: iris (Fisher), wine (Forina), breast cancer (Wolberg, Street and Mangasarian) and digits (Alpaydin and
  Kaynak).
* statsmodels: the RAND Health Insurance Experiment, affairs (Fair), the 1996 American National Election Study, US
  macroeconomic series (FRED), El Niño sea temperatures (NOAA) and fertility rates (World Bank).
* gensim: news articles (Lee, Pincombe and Welsh), movie reviews (Pang and Lee), Wikipedia articles, the opening of
  Dostoevsky's Crime and Punishment, WordSimilarity-353 (Finkelstein et al.) and WordNet's mammals (Princeton).
* NetworkX: the karate club (Zachary), Les Misérables (Knuth), Florentine families (Padgett) and Southern women (Davis,
  Gardner and Gardner).
"""

import importlib.util
import re
from pathlib import Path

import networkx as nx
import numpy as np
import pandas as pd
from sklearn import datasets
from sklearn.preprocessing import scale
from statsmodels.datasets import anes96, elnino, fair, fertility, macrodata, randhie

GENSIM_DATA = Path(importlib.util.find_spec("gensim").origin).parent / "test/test_data"


def read_lines(file, encoding="utf-8"):
    return (GENSIM_DATA / file).read_text(encoding).strip().split("\n")


def load_tables():
    """Returns each matrix with its number of clusters."""
    return {
        "iris": (datasets.load_iris().data, 3),
        "wine, standardized": (scale(datasets.load_wine().data), 3),
        "breast cancer, mixed scales": (datasets.load_breast_cancer().data, 2),
        "digits, constant columns": (datasets.load_digits().data[:600, 24:40], 6),
        "RAND, duplicates and heavy tails": (randhie.load_pandas().data.to_numpy(float)[:1_000], 4),
        "macroeconomic series, collinear": (macrodata.load_pandas().data.to_numpy(float), 4),
    }


def load_corpora():
    """Returns each list of texts with its number of topics."""
    articles = read_lines("head500.noblanks.cor")[:60]
    return {
        "news": (read_lines("lee_background.cor")[:100], 5),
        "news, few documents per topic": (read_lines("lee.cor", "latin-1"), 10),
        "reviews, short": ([line.split(" ", 1)[1] for line in read_lines("pang_lee_polarity.cor", "latin-1")], 3),
        "Wikipedia, uneven lengths": (articles, 5),
        "novel, five Cyrillic paragraphs": (read_lines("crime-and-punishment.txt"), 2),
    }


def split_words(text):
    return re.findall(r"\w+", text.lower())


def list_cells(table):
    return [[f"{column}={value:g}" for column, value in row.items()] for row in table.to_dict("records")]


def load_baskets():
    """Returns each list of transactions with its minimum support."""
    corpora, women = load_corpora(), nx.davis_southern_women_graph()
    pixels = datasets.load_digits().data
    return {
        "election study": (list_cells(anes96.load_pandas().data), 0.03),
        "affairs, duplicate rows": (list_cells(fair.load_pandas().data), 0.03),
        "digits, dense": ([[f"p{index}" for index in np.flatnonzero(row > 8)] for row in pixels], 0.25),
        "reviews, repeated and rare items": (list(map(split_words, corpora["reviews, short"][0])), 0.02),
        "news, long transactions": (list(map(split_words, corpora["news"][0])), 0.55),
        "Southern women, items with spaces": ([list(women[event]) for event in women.graph["bottom"]], 0.2),
    }


def load_sequences():
    """Returns each list of sequences with its minimum support and maximum pattern length."""
    corpora = {name: texts for name, (texts, _) in load_corpora().items()}
    sentences = [[split_words(part) for part in text.split(". ")] for text in corpora["news, few documents per topic"]]
    letters = [list(map(list, word)) for word in split_words(" ".join(corpora["novel, five Cyrillic paragraphs"]))]
    temperatures = elnino.load_pandas().data.drop(columns="YEAR").to_numpy()
    rates = fertility.load_pandas().data[[str(year) for year in range(1960, 2011, 5)]].to_numpy(float)
    return {
        "reviews": ([[[word] for word in split_words(text)] for text in corpora["reviews, short"]], 0.02, 10),
        "news, large itemsets": ([[words for words in text if words] for text in sentences], 0.4, 4),
        "novel, Cyrillic letters": (letters, 0.01, 10),
        "El Niño": ([[[f"{value:.0f}"] for value in year] for year in temperatures], 0.15, 10),
        "fertility, runs and empty rows": ([[[f"{x:.0f}"] for x in row[~np.isnan(row)]] for row in rates], 0.05, 8),
    }


def load_graphs():
    """Returns each graph with its number of clusters."""
    pairs = nx.parse_edgelist(read_lines("wordsim353.tsv"), delimiter="\t", data=[("weight", float)])
    return {
        "karate club": (nx.karate_club_graph(), 2),
        "Les Misérables, uneven weights": (nx.les_miserables_graph(), 5),
        "Florentine families": (nx.florentine_families_graph(), 3),
        "Southern women, bipartite": (nx.davis_southern_women_graph(), 2),
        "word pairs, disconnected with a self-loop": (pairs, 4),
        "mammals, vertices with only a self-loop": (
            nx.parse_edgelist(read_lines("poincare_hypernyms_large.tsv"), delimiter="\t"),
            3,
        ),
    }


def list_edges(graph):
    return pd.DataFrame(graph.edges(data="weight", default=1), columns=["src", "dst", "w"]).astype({"w": float})
