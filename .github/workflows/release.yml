# Releases a tag vX.Y.Z: builds and smoke-tests a wheel for each platform, then publishes the wheels and a container image.
name: release
on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: write
  packages: write

jobs:
  wheel:
    strategy:
      fail-fast: false
      matrix:
        # Use the oldest available Linux images: a wheel requires a glibc at least as new as the one it was built with.
        os: [ubuntu-22.04, ubuntu-22.04-arm, macos-15, macos-15-intel]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with:
          python-version: "3.12"
      - run: rustup toolchain install 1.95 --profile minimal && rustup default 1.95
      - run: pip install "maturin>=1.9,<2"
      - run: deploy/wheel.sh dist
      - name: Test the wheel in a clean environment
        run: |
          python -m venv "$RUNNER_TEMP/env"
          "$RUNNER_TEMP/env/bin/pip" install dist/sheaf_ml-*.whl
          cd "$RUNNER_TEMP"
          env/bin/sheaf demo card-fraud --rows 100000
          env/bin/python -c "import sheaf; print(sheaf.sql('SELECT 6 * 7 AS answer'))"
      - uses: actions/upload-artifact@v4
        with:
          name: wheel-${{ matrix.os }}
          path: dist/*.whl

  image:
    needs: wheel
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          name: wheel-ubuntu-22.04
          path: dist
      - name: Extract the binary from the wheel
        run: mkdir -p target/release && unzip -j dist/*.whl '*/scripts/sheaf' -d target/release
      - run: docker build -f deploy/Containerfile -t "ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME}" .
      - run: docker run --rm "ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME}" --version
      - name: Publish
        if: github.ref_type == 'tag'
        env:
          TOKEN: ${{ secrets.GITHUB_TOKEN }}
        run: |
          echo "$TOKEN" | docker login ghcr.io -u "$GITHUB_ACTOR" --password-stdin
          docker push "ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME}"

  publish:
    needs: [wheel, image]
    if: github.ref_type == 'tag'
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/download-artifact@v4
        with:
          path: dist
          merge-multiple: true
      - env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" dist/*.whl --repo "$GITHUB_REPOSITORY" --generate-notes
