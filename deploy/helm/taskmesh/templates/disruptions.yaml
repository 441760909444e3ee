{{- if .Values.podDisruptionBudget.enabled }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "taskmesh.metadata" (list . "") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "taskmesh.selector" . | nindent 6 }}
{{- end }}
{{- if .Values.rolloutGuard.enabled }}
{{- $name := include "taskmesh.name" . }}
{{- $namespace := include "taskmesh.namespace" . }}
---
# With podManagementPolicy: Parallel, the StatefulSet controller replaces the last pod even if the first is down, which loses
# the quorum. It ignores the disruption budget too. This policy rejects that deletion, and the controller retries it.
#
# The policy and its binding outlive the release. If they are deleted and created again, the API server (seen in 1.34)
# evaluates them against stale StatefulSets. They have no effect unless the StatefulSet's annotation enables them.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}.{{ $namespace }}.rollout.taskmesh.dev
  annotations: { helm.sh/resource-policy: keep }
spec:
  paramKind: { apiVersion: apps/v1, kind: StatefulSet }
  matchConstraints:
    namespaceSelector:
      matchLabels: { kubernetes.io/metadata.name: {{ quote $namespace }} }
    objectSelector:
      matchLabels:
        {{- include "taskmesh.selector" . | nindent 8 }}
    resourceRules:
      - { apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [DELETE] }
  matchConditions:
    # People can still delete any pod. The second name applies without --use-service-account-credentials.
    - name: by-the-controller
      expression: >-
        request.userInfo.username in
        ['system:serviceaccount:kube-system:statefulset-controller', 'system:kube-controller-manager']
  variables:
    - name: isGuarded
      expression: >-
        params.metadata.?annotations[?'taskmesh.dev/rollout-guard'].orValue('') == 'true' &&
        !has(params.metadata.deletionTimestamp) &&
        int(oldObject.metadata.name.find('[0-9]+$')) < params.spec.replicas
    - name: isReady
      expression: oldObject.status.?conditions.orValue([]).exists(c, c.type == 'Ready' && c.status == 'True')
    - name: allAvailable
      # While the mesh shrinks, the surplus pods must be gone first.
      expression: >-
        params.status.replicas == params.spec.replicas &&
        params.status.?availableReplicas.orValue(0) == params.spec.replicas
  validations:
    - expression: "!variables.isGuarded || !variables.isReady || variables.allAvailable"
      reason: Forbidden
      message: the rollout waits until every pod is available; to update a pod that is not ready first, delete it
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}.{{ $namespace }}.rollout.taskmesh.dev
  annotations: { helm.sh/resource-policy: keep }
spec:
  policyName: {{ $name }}.{{ $namespace }}.rollout.taskmesh.dev
  validationActions: [Deny]
  paramRef:
    name: {{ quote $name }}
    namespace: {{ quote $namespace }}
    parameterNotFoundAction: Allow
{{- end }}
