// Command manifests reads the kit in deploy/kubernetes as a cluster would: it builds each folder that is named with
// kustomize, decodes every object strictly into the type that Kubernetes has for it, and judges every pod by the Pod
// Security Standard "restricted". What it prints is one JSON object for each folder, a line each:
//
//	{"folder": "...", "objects": [...], "settings": {"CONFIGMAP": {"FILE.yaml": {...}}}}
//
// The objects are as the types write them, without a status; settings has the YAML files in ConfigMaps as JSON. Of a
// page in Markdown it prints the blocks of YAML, each with the heading above it: what a guide says, to be compared.
//
//	{"page": "...", "blocks": [["HEADING", {...}], ...]}
//
// A field that does not exist, a value of the wrong kind or a pod that is not restricted ends it with exit code 1.
package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	policyv1 "k8s.io/api/policy/v1"
	"k8s.io/apimachinery/pkg/runtime"
	serializer "k8s.io/apimachinery/pkg/runtime/serializer/json"
	"k8s.io/pod-security-admission/api"
	"k8s.io/pod-security-admission/policy"
	"sigs.k8s.io/kustomize/api/krusty"
	"sigs.k8s.io/kustomize/api/types"
	"sigs.k8s.io/kustomize/kyaml/filesys"
	"sigs.k8s.io/yaml"
)

// scheme knows the API groups that the kit uses; an object of another group is refused until it is added here. The
// scheme of client-go knows all of them, and takes minutes to compile.
var scheme = func() *runtime.Scheme {
	known := runtime.NewScheme()
	groups := runtime.NewSchemeBuilder(appsv1.AddToScheme, corev1.AddToScheme, networkingv1.AddToScheme, policyv1.AddToScheme)
	if err := groups.AddToScheme(known); err != nil {
		panic(err)
	}
	return known
}()

// rendered is what is printed of a folder.
type rendered struct {
	Folder   string                    `json:"folder"`
	Objects  []json.RawMessage         `json:"objects"`
	Settings map[string]map[string]any `json:"settings"`
}

func main() {
	failed := false
	for _, path := range os.Args[1:] {
		var read any
		var err error
		if strings.HasSuffix(path, ".md") {
			read, err = blocks(path)
		} else {
			read, err = build(path)
		}
		if err == nil {
			err = json.NewEncoder(os.Stdout).Encode(read)
		}
		if err != nil {
			fmt.Fprintf(os.Stderr, "%s: %v\n", path, err)
			failed = true
		}
	}
	if failed {
		os.Exit(1)
	}
}

func build(folder string) (*rendered, error) {
	options := krusty.MakeDefaultOptions()
	// As `kubectl apply -k` has it: nothing comes from outside of a kustomization's folder but other kustomizations.
	options.LoadRestrictions = types.LoadRestrictionsRootOnly
	objects, err := krusty.MakeKustomizer(options).Run(filesys.MakeFsOnDisk(), folder)
	if err != nil {
		return nil, err
	}
	strict := serializer.NewSerializerWithOptions(
		serializer.DefaultMetaFactory, scheme, scheme, serializer.SerializerOptions{Yaml: true, Strict: true})
	restricted, err := policy.NewEvaluator(policy.DefaultChecks(), nil)
	if err != nil {
		return nil, err
	}
	result := &rendered{Folder: folder, Settings: map[string]map[string]any{}}
	var wrong []error
	for _, one := range objects.Resources() {
		text, err := one.AsYAML()
		if err != nil {
			return nil, err
		}
		object, _, err := strict.Decode(text, nil, nil)
		if err != nil {
			wrong = append(wrong, fmt.Errorf("%s: %w", one.CurId(), err))
			continue
		}
		switch object := object.(type) {
		case *appsv1.StatefulSet:
			pod := object.Spec.Template
			for _, verdict := range restricted.EvaluatePod(
				api.LevelVersion{Level: api.LevelRestricted, Version: api.LatestVersion()}, &pod.ObjectMeta, &pod.Spec) {
				if !verdict.Allowed {
					wrong = append(wrong, fmt.Errorf("%s: %s: %s", one.CurId(), verdict.ForbiddenReason, verdict.ForbiddenDetail))
				}
			}
		case *corev1.ConfigMap:
			files := map[string]any{}
			for name, text := range object.Data {
				if !strings.HasSuffix(name, ".yaml") {
					continue
				}
				var settings any
				if err := yaml.UnmarshalStrict([]byte(text), &settings); err != nil {
					wrong = append(wrong, fmt.Errorf("%s: %s: %w", one.CurId(), name, err))
				}
				files[name] = settings
			}
			result.Settings[object.Name] = files
		}
		written, err := write(object)
		if err != nil {
			return nil, err
		}
		result.Objects = append(result.Objects, written)
	}
	return result, errors.Join(wrong...)
}

// page is what is printed of a page.
type page struct {
	Page   string   `json:"page"`
	Blocks [][2]any `json:"blocks"`
}

func blocks(path string) (*page, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	result := &page{Page: path}
	heading, block, inside := "", "", false
	for _, line := range strings.Split(string(text), "\n") {
		switch {
		case inside && strings.TrimSpace(line) == "```":
			var settings any
			if err := yaml.UnmarshalStrict([]byte(block), &settings); err != nil {
				return nil, fmt.Errorf("below %q: %w", heading, err)
			}
			result.Blocks = append(result.Blocks, [2]any{heading, settings})
			inside = false
		case inside:
			block += line + "\n"
		case strings.TrimSpace(line) == "```yaml":
			block, inside = "", true
		case strings.HasPrefix(line, "#"):
			heading = strings.TrimSpace(strings.TrimLeft(line, "#"))
		}
	}
	return result, nil
}

// write is the object as its type has it: in the order of the fields, without what nobody set.
func write(object runtime.Object) (json.RawMessage, error) {
	encoder := serializer.NewSerializerWithOptions(serializer.DefaultMetaFactory, scheme, scheme, serializer.SerializerOptions{})
	var text bytes.Buffer
	if err := encoder.Encode(object, &text); err != nil {
		return nil, err
	}
	var fields map[string]json.RawMessage
	if err := json.Unmarshal(text.Bytes(), &fields); err != nil {
		return nil, err
	}
	delete(fields, "status")
	return json.Marshal(fields)
}
