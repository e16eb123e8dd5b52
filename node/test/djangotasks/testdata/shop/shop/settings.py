INSTALLED_APPS = ["orders"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}
TIME_ZONE = "Asia/Tokyo"
TASKS = {
    "default": {"BACKEND": "pytasks.django.tasks.Backend", "QUEUES": ["default", "mail", "video"]},
    "second": {"BACKEND": "pytasks.django.tasks.Backend", "OPTIONS": {"PACK": "shop"}},
    "local": {"BACKEND": "django.tasks.backends.immediate.ImmediateBackend"},
}
