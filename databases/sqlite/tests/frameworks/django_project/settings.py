# Django's defaults: deferred transactions, and a busy timeout of 5 seconds.
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "app.db"}}
INSTALLED_APPS = ["shop"]
