version: v2
modules:
  - path: proto
lint:
  use:
    - STANDARD
  # These files come from the gRPC project and keep its style.
  ignore:
    - proto/grpc
breaking:
  use:
    - FILE
