# syntax=docker/dockerfile:1
# One image for nodes, gateways and every other command: docs/operations/deployment.md.
#
#   docker build -t taskmesh .
#   docker run --rm taskmesh --help

# Debian, as the lock on a data folder wants glibc. A build that is to be the same in a year names a digest:
# --build-arg NODE=24-bookworm-slim@sha256:…
ARG NODE=24-bookworm-slim

FROM node:${NODE} AS build
WORKDIR /src
# Packages in a layer of their own: they change less often than the code.
COPY package.json package-lock.json ./
RUN npm ci --ignore-scripts --no-audit --no-fund
COPY . .
RUN sh deploy/release.sh /app

FROM node:${NODE}
# As the first process it passes signals on from the first moment, and buries what handlers leave behind.
RUN apt-get update \
  && apt-get install -y --no-install-recommends tini \
  && rm -rf /var/lib/apt/lists/*
COPY --from=build /app /app
RUN ln -s /app/src/bootstrap/taskmesh.mjs /usr/local/bin/taskmesh \
  && install -d -o node -g node /data /certificates
ENV NODE_ENV=production TASKMESH_DATA=/data
WORKDIR /app
# By number, so that Kubernetes can tell that it is not root.
USER 1000:1000
VOLUME /data
# HTTP of a gateway, gRPC of a node, metrics of a node.
EXPOSE 5000 50051 9464
HEALTHCHECK --interval=30s --timeout=10s --start-period=60s --start-interval=2s CMD ["taskmesh", "probe"]
ENTRYPOINT ["tini", "--", "taskmesh"]
