// `import "taskmesh/bullmq/compat"` restores what BullMQ 6 removed from BullMQ 5, and declares its types.
import type { DeduplicationOptions, JobType, RedisClient } from "bullmq";
import { restoreVersion5 } from "./version5/layer.js";

type Version5JobType = JobType | "paused";

declare module "bullmq" {
  interface RepeatableJob {
    key: string;
    name: string;
    id?: string | null;
    endDate: number | null;
    tz: string | null;
    pattern: string | null;
    every?: string | null;
    next?: number;
  }

  interface RepeatOptions {
    utc?: boolean;
  }

  interface BaseJobOptions {
    repeat?: RepeatOptions & { count?: number };
    debounce?: DeduplicationOptions;
  }

  interface Job {
    debounceId?: string | undefined;
    discard(): void;
  }

  interface Queue {
    getRepeatableJobs(start?: number, end?: number, asc?: boolean): Promise<RepeatableJob[]>;
    removeRepeatable(name: string, repeat: RepeatOptions, jobId?: string): Promise<boolean>;
    removeRepeatableByKey(key: string): Promise<boolean>;
  }

  interface QueueGetters<JobBase extends Job = Job> {
    getJobCounts(...types: Version5JobType[]): Promise<Record<string, number>>;
    getJobCountByTypes(...types: Version5JobType[]): Promise<number>;
    getJobs(
      types?: Version5JobType[] | Version5JobType,
      start?: number,
      end?: number,
      asc?: boolean,
    ): Promise<JobBase[]>;
  }

  interface QueueBase {
    readonly client: Promise<RedisClient>;
    readonly redisVersion: string;
  }

  interface QueueEventsListener {
    debounced: (args: { jobId: string; debounceId: string }, id: string) => void;
  }
}

restoreVersion5();
