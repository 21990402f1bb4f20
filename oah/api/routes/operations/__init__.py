"""Routes that monitor and control workers, pools and queues."""
