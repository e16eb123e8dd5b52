# Three nodes on Kubernetes 1.30 or later. Create the Secret first, and set your image below: see docs/operate/deploy.md.
apiVersion: v1
kind: Service
metadata:
  name: pytasks-nodes # the nodes find each other by this name
  labels: {app.kubernetes.io/name: pytasks}
spec:
  clusterIP: None
  publishNotReadyAddresses: true # they must find each other before they can be ready
  selector: {app.kubernetes.io/name: pytasks}
  ports:
    - {name: http, port: 8080, targetPort: http}
    - {name: gossip, port: 7946, targetPort: gossip}
    - {name: gossip-udp, port: 7946, targetPort: gossip-udp, protocol: UDP}
    - {name: cluster, port: 7947, targetPort: cluster}
---
apiVersion: v1
kind: Service
metadata:
  name: pytasks # the API: any node that is ready
  labels: {app.kubernetes.io/name: pytasks}
spec:
  type: ClusterIP
  selector: {app.kubernetes.io/name: pytasks}
  ports:
    - {name: http, port: 8080, targetPort: http, appProtocol: http}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: pytasks
  labels: {app.kubernetes.io/name: pytasks}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow # a pod that is not ready does not block draining its machine
  selector:
    matchLabels: {app.kubernetes.io/name: pytasks}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: pytasks
  labels: {app.kubernetes.io/name: pytasks}
spec:
  serviceName: pytasks-nodes
  replicas: 3
  podManagementPolicy: Parallel # at the first start, no pod becomes ready without the others
  updateStrategy:
    type: RollingUpdate
  minReadySeconds: 5
  selector:
    matchLabels: {app.kubernetes.io/name: pytasks}
  template:
    metadata:
      labels: {app.kubernetes.io/name: pytasks}
    spec:
      terminationGracePeriodSeconds: 100 # preStop and PYTASKS_DRAIN_TIMEOUT, plus time to shut down
      automountServiceAccountToken: false
      enableServiceLinks: false # the Service pytasks would add variables that look like our options
      shareProcessNamespace: true # so that processes left behind by tasks are cleaned up
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch # otherwise each start makes the data readable for the group, which the node refuses
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app.kubernetes.io/name: pytasks}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: pytasks}
      containers:
        - name: node
          image: registry.example.com/pytasks:1.0
          args: [start]
          env:
            - {name: PYTASKS_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: PYTASKS_ADVERTISE, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: PYTASKS_DATA_POOL, value: ""} # each pod has its own volume
            - {name: PYTASKS_DATA_DIR, value: /data/node}
            - {name: PYTASKS_HTTP, value: "0.0.0.0:8080"}
            - {name: PYTASKS_GOSSIP, value: "0.0.0.0:7946"}
            - {name: PYTASKS_CLUSTER, value: "0.0.0.0:7947"}
            - {name: PYTASKS_JOIN, value: "pytasks-nodes:7946"}
            - {name: PYTASKS_BOOTSTRAP_EXPECT, value: "3"}
            - {name: PYTASKS_DRAIN_TIMEOUT, value: 30s}
            # The node and its tasks share the memory limit below, and Kubernetes kills them all if they
            # exceed it. Change the three together: 2 tasks of 768 MiB leave 512 MiB to the node.
            - {name: PYTASKS_CPUS, value: "2"}
            - {name: PYTASKS_TASK_MAX_MEMORY, value: 768MiB}
            - {name: PYTASKS_LOG_FORMAT, value: json}
            - {name: PYTASKS_SECRET, valueFrom: {secretKeyRef: {name: pytasks, key: secret}}}
          ports:
            - {name: http, containerPort: 8080}
            - {name: gossip, containerPort: 7946}
            - {name: gossip-udp, containerPort: 7946, protocol: UDP}
            - {name: cluster, containerPort: 7947}
          lifecycle:
            # A node closes its port soon after SIGTERM, while Services and ingresses may still send it
            # connections. Kubernetes itself sleeps, so the image needs no shell.
            preStop:
              sleep: {seconds: 10}
          startupProbe: # loading a large state takes a while
            httpGet: {path: /livez, port: http}
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 3
            timeoutSeconds: 5
          resources:
            requests: {cpu: 500m, memory: 512Mi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
            - {name: shm, mountPath: /dev/shm}
      volumes:
        - name: tmp
          emptyDir: {}
        - name: shm # the default of 64 MiB is too small for PyTorch's data loaders; counts as memory
          emptyDir: {medium: Memory, sizeLimit: 1Gi}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
