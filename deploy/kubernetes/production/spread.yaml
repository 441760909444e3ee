# No two voters or Redis servers share a machine, since they would fail together. Pods are spread evenly across zones.
- op: add
  path: /spec/template/spec/topologySpreadConstraints
  value:
    - topologyKey: kubernetes.io/hostname
      maxSkew: 1
      minDomains: 3
      whenUnsatisfiable: DoNotSchedule
      labelSelector: &selector
        matchLabels: { app.kubernetes.io/part-of: taskmesh }
      matchLabelKeys: &labelKeys [app.kubernetes.io/name]
    - topologyKey: topology.kubernetes.io/zone
      maxSkew: 1
      whenUnsatisfiable: ScheduleAnyway
      labelSelector: *selector
      matchLabelKeys: *labelKeys
