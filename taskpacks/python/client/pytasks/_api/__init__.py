"""What programs use: @task, the methods of a task, maps, workflows and the cluster. pytasks/__init__.py exports it."""
