version: v2
clean: true
plugins:
  - local: ["node", "proto/protoc-gen-messages.mjs"]
    out: src/gen
    # The plugin checks that each of its rewrites matches in some file.
    strategy: all
    opt:
      - outputServices=grpc-js
      - esModuleInterop=true
      - importSuffix=.js
      - forceLong=number
      - oneof=unions-value
      - env=node
      - useOptionals=none
      - useExactTypes=false
      - outputJsonMethods=false
      - outputPartialMethods=false
      - removeEnumPrefix=true
      - stringEnums=false
  - local: ["node", "proto/protoc-gen-descriptor-set.mjs"]
    out: src/gen
    strategy: all
inputs:
  - directory: proto
