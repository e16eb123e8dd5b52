# The image of a node: one static binary, on a base image with Python for packs in Python.
#
#   docker build -f deploy/Dockerfile -t pytasks .
#   docker build -f deploy/Dockerfile -t pytasks --target prebuilt .       uses ./pytasks from `make build`
#   docker build -f deploy/Dockerfile -t pytasks --build-arg BASE=scratch .  the binary alone: 25 MB, no Python
#
# BASE is any image with what your packs need; GO is an image with Go.
ARG BASE=python:3.13-slim
ARG GO=golang:1.26

FROM ${BASE} AS base
LABEL org.opencontainers.image.title="pytasks" \
      org.opencontainers.image.description="A node of a cluster that runs typed tasks" \
      org.opencontainers.image.licenses="MIT"
# The volume gets its owner from this folder. There is no RUN, because scratch has no shell.
COPY --chown=10001:10001 deploy/volume/ /data/
# PYTASKS_DATA_POOL is the older name of PYTASKS_DATA_DIRS. It stays, because existing manifests override it.
ENV HOME=/data \
    PYTHONDONTWRITEBYTECODE=1 \
    PYTASKS_NAME=node \
    PYTASKS_DATA_POOL=/data \
    PYTASKS_HTTP=0.0.0.0:8080 \
    PYTASKS_GOSSIP=0.0.0.0:7946 \
    PYTASKS_CLUSTER=0.0.0.0:7947
USER 10001:10001
VOLUME /data
EXPOSE 8080/tcp 7946/tcp 7946/udp 7947/tcp
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=10s --timeout=6s --start-period=30s CMD ["/usr/local/bin/pytasks", "node", "health"]
ENTRYPOINT ["/usr/local/bin/pytasks"]
CMD ["start"]

FROM base AS prebuilt
COPY pytasks /usr/local/bin/pytasks

FROM ${GO} AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
RUN CGO_ENABLED=0 go build -trimpath -ldflags "-s -w" -o /out/pytasks .

FROM base
COPY --from=build /out/pytasks /usr/local/bin/pytasks
