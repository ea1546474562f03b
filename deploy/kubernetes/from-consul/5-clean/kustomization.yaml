# Step 5: removes the remaining migration settings. This is identical to ../../base, which you can apply from now on.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../../base]
