# A ring in gossip, with one node in each of three zones. Start a new fleet from ../new, which builds on this.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - zone-a
  - zone-b
  - zone-c
  - services.yaml
  - disruption-budget.yaml
  - network-policy.yaml
images:
  - { name: annulus, newTag: 0.3.0 }
labels:
  - pairs: { app.kubernetes.io/part-of: annulus }
configMapGenerator:
  # The name includes a content hash, which lets ../roll find and restart pods with outdated settings.
  - name: annulus
    files: [annulus.yaml, store.yaml]
  # The name is fixed, so running pods see a change within a minute or two, without a restart.
  - name: annulus-runtime
    files: [runtime.yaml]
    options: { disableNameSuffixHash: true }
