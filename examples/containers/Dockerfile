# The image of zlb. Build it at the top of a clone:
#
#   docker build --tag zlb --file examples/containers/Dockerfile .
#
# To hash on NVIDIA GPUs, run it with `--gpus all` and `zlb peer --hash-on all`. The host supplies the driver.
#
# Each stage copies named paths only, because a clone may contain private keys.
ARG BASE=docker.io/library/python:3.14-slim-bookworm

FROM $BASE AS wheel
WORKDIR /source
COPY constraints.txt pyproject.toml setup.cfg README.md LICENSE ./
COPY bin/build_backend.py bin/
COPY zlb zlb
RUN pip install --no-cache-dir --constraint constraints.txt setuptools \
    && pip wheel --no-cache-dir --no-deps --no-build-isolation --wheel-dir /dist . \
    && cp constraints.txt /dist

FROM $BASE
COPY --from=wheel /dist /dist
RUN pip install --no-cache-dir --only-binary :all: --constraint /dist/constraints.txt \
    "$(echo /dist/zlb-*.whl)[files,gateway,gpu,web]"

# A new volume takes the owner of its mount point. The service `setup` of compose.yaml uses /members.
RUN useradd --uid 1000 --home-dir /data --create-home zlb \
    && install --directory --owner zlb --mode 700 /data/work /state /members/peer /members/tracker /members/dashboard

# Your own packages and tasks.
COPY examples/containers/requirements.txt /app/
RUN pip install --no-cache-dir --requirement /app/requirements.txt
COPY examples/containers/my_tasks.py /app/
RUN chmod -R a+rX /app

ENV HOME=/data PYTHONPATH=/app ZLB_STATE_DIR=/state
USER 1000:1000
# A home directory itself cannot be a project.
WORKDIR /data/work
# zlb writes only here, so the root file system can be read-only.
VOLUME /state /data /tmp
CMD ["zlb", "peer"]
