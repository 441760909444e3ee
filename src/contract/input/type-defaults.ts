// Converts between a submission and a type's defaults, whose fields have the same numbers.
import { TypeDefaults } from "../../gen/mesh/v1/task.js";
import { SubmitTaskRequest } from "../../gen/mesh/v1/task_service.js";

export function defaultsOf(request: SubmitTaskRequest): TypeDefaults {
  return TypeDefaults.decode(SubmitTaskRequest.encode(request).finish());
}

export function requestOf(defaults: TypeDefaults): SubmitTaskRequest {
  return SubmitTaskRequest.decode(TypeDefaults.encode({ ...defaults, within: [] }).finish());
}
