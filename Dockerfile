# syntax=docker/dockerfile:1
# One image for `server` and every other command: docs/operations/deployment.md.
#
#   docker build -t taskmesh .
#   docker run --rm taskmesh --help

# The last stage installs Redis with apt, so use a Debian image. For a reproducible build, pin a digest:
# --build-arg NODE=26-bookworm-slim@sha256:…
ARG NODE=26-bookworm-slim

FROM node:${NODE} AS build
WORKDIR /src
# Dependencies get their own layer, because they change less often than the code.
COPY package.json package-lock.json ./
RUN npm ci --ignore-scripts --no-audit --no-fund
COPY . .
RUN sh deploy/release.sh /app

FROM node:${NODE}
# As PID 1, tini forwards signals even during startup and reaps orphaned processes. `server` runs Redis.
RUN apt-get update \
  && apt-get install -y --no-install-recommends tini redis-server \
  && rm -rf /var/lib/apt/lists/*
COPY --from=build /app /app
# Node.js looks for packages in every parent directory, so a module anywhere can import taskmesh/worker.
# /tasks belongs to the image's user, so that a derived image can install its own packages there.
RUN ln -s /app/src/bootstrap/taskmesh.mjs /usr/local/bin/taskmesh \
  && mkdir /node_modules && ln -s /app /node_modules/taskmesh \
  && install -d -o node -g node /data /certificates /tasks
# `container` tells the fault tolerance report that an address does not identify a machine.
ENV NODE_ENV=production TASKMESH_DATA=/data container=oci
WORKDIR /app
# A numeric ID lets Kubernetes verify that the user is not root.
USER 1000:1000
VOLUME /data
# Gateway HTTP, node gRPC and node metrics.
EXPOSE 5000 50051 9464
HEALTHCHECK --interval=30s --timeout=10s --start-period=60s --start-interval=2s CMD ["taskmesh", "probe"]
ENTRYPOINT ["tini", "--", "taskmesh"]
