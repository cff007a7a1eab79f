# Four peers on a Kubernetes cluster. Each ends when it has had nothing to do for a minute, and so does the job.
# docs/guides/containers.md explains how to build the image from examples/containers/Dockerfile.
#
#   zlb grid create                                     # once, on a machine that the pods reach; it stays a peer
#   zlb grid invite --own                               # there too
#   zlb grid join --name cluster --state-dir ~/zlb-cluster 'zlb1:...'   # once: all pods together are one member
#   (cd ~/zlb-cluster && kubectl create secret generic zlb --from-file grid.json,curve.key,key.pem)
#   kubectl create -f kubernetes.yaml                   # as often as there is work
#
# To lend GPUs, add nvidia.com/gpu to the limits; to hash on them, also set ZLB_HASH_ON=all. Since Kubernetes 1.28,
# running out of memory can end the whole pod rather than one call, so declare what large calls need with
# memory= or --memory.
apiVersion: batch/v1
kind: Job
metadata:
  generateName: zlb-
spec:
  parallelism: 4
  backoffLimit: 4
  ttlSecondsAfterFinished: 3600
  template:
    spec:
      restartPolicy: Never
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        fsGroup: 1000
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: peer
          image: zlb
          workingDir: /data
          command:
            - sh
            - -c
            - >-
              umask 077 && mkdir -p "$ZLB_STATE_DIR" && cp "$MEMBER"/* "$ZLB_STATE_DIR" &&
              exec zlb-peer --trust-owner --slots "$SLOTS" --exit-when-idle 60s
          env:
            - name: MEMBER
              value: /member
            - name: SLOTS
              valueFrom:
                resourceFieldRef:
                  resource: limits.cpu
            - name: ZLB_STATE_DIR
              value: /scratch/state
            - name: HOME
              value: /scratch
          livenessProbe:
            exec:
              command: [zlb, doctor, --probe]
            initialDelaySeconds: 30
            periodSeconds: 20
            timeoutSeconds: 15
          resources:
            requests:
              cpu: "2"
              memory: 1Gi
            limits:
              cpu: "2"
              memory: 2Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: scratch
              mountPath: /scratch
            - name: data # hides the image's empty /data/work, which items could take for yours
              mountPath: /data
            - name: tmp
              mountPath: /tmp
            - name: member
              mountPath: /member
              readOnly: true
      volumes:
        - name: scratch
          emptyDir: {}
        - name: data
          emptyDir: {}
        - name: tmp
          emptyDir: {}
        - name: member
          secret:
            secretName: zlb
