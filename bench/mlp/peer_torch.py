"""The network of `crates/learn/examples/mlp_speed.rs` in PyTorch, on one thread.

Usage: `python peer_torch.py [ROWS [EPOCHS]]`.
"""

import sys
import time

import torch

COLUMNS = 28
BATCH = 4096


def main() -> None:
    """Prints rows per second."""
    rows = int(sys.argv[1]) if len(sys.argv) > 1 else 262_144
    epochs = int(sys.argv[2]) if len(sys.argv) > 2 else 4
    torch.set_num_threads(1)
    torch.manual_seed(1)
    row = torch.arange(rows).unsqueeze(1)
    column = torch.arange(COLUMNS).unsqueeze(0)
    x = ((row * 7_919 + column * 104_729) % 1_009).float() / 504.0 - 1.0
    y = (x[:, 0] * x[:, 3] > x[:, 5]).float()
    x = (x - x.mean(0)) / x.std(0)
    network = torch.nn.Sequential(
        torch.nn.Linear(COLUMNS, 256),
        torch.nn.ReLU(),
        torch.nn.Linear(256, 256),
        torch.nn.ReLU(),
        torch.nn.Linear(256, 1),
    )
    loss_of = torch.nn.BCEWithLogitsLoss()
    optimizer = torch.optim.Adam(network.parameters(), lr=0.001)
    start = time.perf_counter()
    for _ in range(epochs):
        order = torch.randperm(rows)
        for batch in order.split(BATCH):
            optimizer.zero_grad()
            loss_of(network(x[batch]).squeeze(1), y[batch]).backward()
            optimizer.step()
    seconds = time.perf_counter() - start
    with torch.no_grad():
        loss = loss_of(network(x).squeeze(1), y).item()
    print(f"{rows * epochs / seconds:.0f} rows a second, loss {loss:.4f}")


if __name__ == "__main__":
    main()
