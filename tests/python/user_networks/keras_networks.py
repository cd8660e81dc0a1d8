"""Keras models for the tests, in the sequential, functional and subclassed styles."""

import keras
import tensorflow as tf
from keras import layers


def sequential(schema, activation=None, extra_outputs=0):
    body = layers.Dense(24, "tanh", kernel_regularizer="l2", name="body")
    return keras.Sequential([body, layers.Dense(schema.outputs + extra_outputs, activation)])


def functional(schema, dropout=0.2):
    features = keras.Input([len(schema.features)], name="features")
    hidden = layers.BatchNormalization(momentum=0.8)(layers.Conv2D(8, 3)(layers.Reshape([8, 8, 1])(features)))
    hidden = layers.Dropout(dropout)(layers.Flatten()(layers.ReLU()(hidden)))
    return keras.Model({"features": features}, layers.Dense(schema.outputs)(hidden))


class Subclassed(keras.Model):
    def __init__(self, schema):
        super().__init__()
        self.kind = layers.Embedding(len(schema.categories["kind"]) + 1, 1)
        self.head = layers.Dense(1)

    def call(self, batch):
        lengths = tf.cast(tf.strings.length(batch["note"]), tf.float32)[:, None]
        return self.head(lengths) + self.kind(batch["categories"][:, 0])

    def loss(self, output, batch):
        return tf.abs(output[:, 0] - batch["target"])
