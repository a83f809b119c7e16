"""Django's database backend for Tako: `"ENGINE": "tako_sql.django"`. docs/guides/django.md is the manual."""
