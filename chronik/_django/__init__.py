"""The backend of `django.tasks`, on top of `chronik.Topic`. Each queue is a topic with one handler."""
