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
    - FIELD_NO_DELETE_UNLESS_NUMBER_RESERVED
    - ENUM_VALUE_NO_DELETE_UNLESS_NUMBER_RESERVED
  # What only a retired release uses can be deleted, if its number is reserved.
  except:
    - FIELD_NO_DELETE
    - ENUM_VALUE_NO_DELETE
    - MESSAGE_NO_DELETE
