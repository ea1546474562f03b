# Step 4: removes etcd from the configuration. Run ../../roll after applying it. The runtime file is kept until
# all nodes have restarted: without it, a node that crashed and returned with the old settings would read from etcd.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../../base]
configMapGenerator:
  - name: annulus-runtime
    behavior: merge
    files: [runtime.yaml]
