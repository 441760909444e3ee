package main

import metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

// scaledObject declares the fields of KEDA's ScaledObject that the manifests use
// (https://keda.sh/docs/latest/reference/scaledobject-spec/). Importing KEDA's own type would pull in its controller.
type scaledObject struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata"`
	Spec              struct {
		ScaleTargetRef struct {
			Name string `json:"name"`
		} `json:"scaleTargetRef"`
		MinReplicaCount *int32 `json:"minReplicaCount,omitempty"`
		MaxReplicaCount *int32 `json:"maxReplicaCount,omitempty"`
		Triggers        []struct {
			Type     string            `json:"type"`
			Metadata prometheusTrigger `json:"metadata"`
		} `json:"triggers"`
	} `json:"spec"`
}

// prometheusTrigger has only string fields, as KEDA requires (https://keda.sh/docs/latest/scalers/prometheus/).
type prometheusTrigger struct {
	ServerAddress    string `json:"serverAddress"`
	Query            string `json:"query"`
	Threshold        string `json:"threshold"`
	IgnoreNullValues string `json:"ignoreNullValues,omitempty"`
}
