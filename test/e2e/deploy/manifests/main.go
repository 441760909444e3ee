// Command manifests loads the Kubernetes or Compose files with the libraries of those tools, rejects unknown fields,
// and prints the result as JSON.
//
//	manifests kubernetes FOLDER   builds the folder with Kustomize and decodes each object into its API type
//	manifests compose FILE...     merges the files in order, with every profile enabled
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"

	"github.com/compose-spec/compose-go/v2/cli"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	policyv1 "k8s.io/api/policy/v1"
	"sigs.k8s.io/kustomize/api/krusty"
	"sigs.k8s.io/kustomize/kyaml/filesys"
	"sigs.k8s.io/yaml"
)

// constructors creates an empty object for each API type that the manifests use.
var constructors = map[string]func() any{
	"v1/ConfigMap":                       func() any { return &corev1.ConfigMap{} },
	"v1/Namespace":                       func() any { return &corev1.Namespace{} },
	"v1/Secret":                          func() any { return &corev1.Secret{} },
	"v1/Service":                         func() any { return &corev1.Service{} },
	"apps/v1/Deployment":                 func() any { return &appsv1.Deployment{} },
	"apps/v1/StatefulSet":                func() any { return &appsv1.StatefulSet{} },
	"networking.k8s.io/v1/NetworkPolicy": func() any { return &networkingv1.NetworkPolicy{} },
	"policy/v1/PodDisruptionBudget":      func() any { return &policyv1.PodDisruptionBudget{} },
	"keda.sh/v1alpha1/ScaledObject":      func() any { return &scaledObject{} },
}

func main() {
	if len(os.Args) < 3 {
		fail(fmt.Errorf("usage: manifests kubernetes FOLDER | manifests compose FILE..."))
	}
	read := map[string]func([]string) (any, error){"kubernetes": kubernetes, "compose": compose}[os.Args[1]]
	if read == nil {
		fail(fmt.Errorf("unknown command: %s", os.Args[1]))
	}
	result, err := read(os.Args[2:])
	if err != nil {
		fail(err)
	}
	if err := json.NewEncoder(os.Stdout).Encode(result); err != nil {
		fail(err)
	}
}

func kubernetes(folders []string) (any, error) {
	built, err := krusty.MakeKustomizer(krusty.MakeDefaultOptions()).Run(filesys.MakeFsOnDisk(), folders[0])
	if err != nil {
		return nil, err
	}
	objects := []any{}
	for _, resource := range built.Resources() {
		name := resource.GetApiVersion() + "/" + resource.GetKind()
		newObject, known := constructors[name]
		if !known {
			return nil, fmt.Errorf("unknown API type: %s", name)
		}
		text, err := resource.AsYAML()
		if err != nil {
			return nil, err
		}
		object := newObject()
		if err := yaml.UnmarshalStrict(text, object); err != nil {
			return nil, fmt.Errorf("%s %s: %w", name, resource.GetName(), err)
		}
		objects = append(objects, object)
	}
	return objects, nil
}

func compose(files []string) (any, error) {
	options, err := cli.NewProjectOptions(files, cli.WithProfiles([]string{"*"}))
	if err != nil {
		return nil, err
	}
	return options.LoadProject(context.Background())
}

func fail(err error) {
	fmt.Fprintln(os.Stderr, err)
	os.Exit(1)
}
