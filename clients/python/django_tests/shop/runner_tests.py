"""Run by `manage.py test`, with a mesh address at which nothing listens."""

from django.test import TestCase

from shop.tasks import cleanup

at_import = cleanup.submit()


class IsolationTest(TestCase):
    def test_submissions_are_captured(self) -> None:
        self.assertEqual(at_import.info().status, "pending")
        self.assertEqual(cleanup.submit().info().status, "pending")
