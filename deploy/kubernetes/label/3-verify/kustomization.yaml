# Round 3: nodes send the label and accept no other. This is identical to ../../base.
# Run `annulus label plan --to prod.example` before applying this, and ../../roll afterwards.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../../base]
